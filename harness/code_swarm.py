"""Swarms whose worker runs sent code in a sandbox."""

import contextlib
import os
import sys

from harness.caller import Caller
from harness.package_index import Index, write_files
from harness.preloaded import run
from harness.scene import PROJECT, Scene, until
from swarm.client import Client
from swarm.content.calls import CODE_KIND

#: The worker's owner has this in a file and in a variable.
SECRET = "correct horse battery"


class CodeSwarm:
    """A root, a package index, and a worker that accepts code from alice and bob, but not from carol."""

    def __init__(self, scene):
        self.scene = scene
        self.root = scene.root("--p2p", "off")
        self.index = Index(scene.directory / "index")
        self.home = scene.directory / "home"
        self.granted = scene.directory / "granted"
        write_files(scene.directory, {"home/diary.txt": SECRET, "granted/model.txt": "weights"})
        names = ("alice", "bob", "carol")
        self.keys = {name: self.operate("keys", "add", "requester", name, "--allow-code") for name in names}
        self._clients = {}
        options = ("--accept-code-from", "alice", "--accept-code-from", "bob", "--grant", str(self.granted))
        self.worker = self.start_worker("attic", *options, "--max-memory", "400MB", "--max-disk", "100MB")

    def operate(self, *arguments):
        return _operate(self.root, *arguments)

    def start_worker(self, name, *options, **variables):
        environment = {**self.index.environment, "HOME": str(self.home), "OWNERS_VARIABLE": SECRET}
        environment |= {"UV_PYTHON_DOWNLOADS": "never", "PATH": "/usr/bin:/bin", **variables}
        return self.scene.worker(self.root, "--p2p", "off", "--processes", "2", *options, name=name, env=environment)

    def connect(self, name="alice"):
        if name not in self._clients:
            self._clients[name] = self.scene.closing.enter_context(Client(self.root.url, self.keys[name]))
        return self._clients[name]

    def log_in(self, caller):
        """Give a caller alice's key and the index."""
        caller.client = self.connect()
        caller.forks = True
        caller.variables |= {"SWARM_URL": self.root.url, "SWARM_KEY": self.keys["alice"], "PIP_CONFIG_FILE": os.devnull}
        caller.variables |= self.index.environment

    def run_program(self, script, *arguments, **variables):
        """Run a script that imports this project, and the packages in the directory ``site`` beside it."""
        directory = script.parent
        with Caller(directory, {"PYTHONPATH": f"{PROJECT}:{directory}/site", "HOME": f"{directory}/home"}) as caller:
            self.log_in(caller)
            return caller.run(sys.executable, script, *arguments, **variables)

    def reset(self):
        """Leave only the first worker, and no unfinished job among the latest."""
        for process in self.scene.running:
            if process.alive and process not in (self.root.process, self.worker.process):
                process.stop()
        for job in self.root.api.call("GET", "/v1/jobs", limit=10).ok()["items"]:
            if not job["done"]:
                self.connect(job["owner"]).cancel_job(job["id"])
        if not self.worker.process.alive:
            self.worker.start()
        until(lambda: self.connect().kind_support(CODE_KIND).workers == 1, "one worker")


def is_stored(text, *directories):
    """Return whether any file has a text. A running swarm may delete those of earlier jobs meanwhile."""
    for directory in directories:
        for parent, _, names in os.walk(directory):
            for path in filter(os.path.isfile, (f"{parent}/{name}" for name in names)):
                with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
                    if text.encode() in file.read():
                        return True
    return False


@contextlib.contextmanager
def open_trusted_swarm(directory, processes, cache=None):
    """Start a root and a trusted worker that uses the real package index, and yield the variables of a login."""
    with Scene(directory) as scene:
        root = scene.root("--p2p", "off")
        _operate(root, "code", "allow", "operator")
        options = ("--p2p", "off", "--accept-code", "--processes", str(processes))
        worker = scene.worker(root, *options, name="attic", link=_operate(root, "invite", "--trusted"))
        if cache is not None:  # the worker creates this directory for its first task
            cache.mkdir(parents=True, exist_ok=True)
            (worker.data / "inputs").symlink_to(cache.resolve())
        yield {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}


def _operate(root, *arguments):
    done = run("swarm-root", *arguments, "--data", str(root.data))
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()
