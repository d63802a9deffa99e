"""The program's side of its hub. ``swarm python`` loads this before the program, so keep its imports fast.

Each request has its own connection, and is one line of JSON. So is its answer.
"""

from __future__ import annotations

import _socket  # importing socket takes a fifth of the command's time
import atexit
import contextlib
import enum
import json
import os
import sys
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from swarm.apps.programs.hosts.places import Place
from swarm.apps.programs.resuming.scripts import identify_script
from swarm.errors import ConfigurationError

#: The names in a hub's directory.
SOCKET_FILE: Final = "hub"
PROMPT_FILE: Final = "prompt"
#: The descriptor with which a hub gets its listening socket.
LISTENER: Final = 3
#: The shell that starts a hub may drop variables with unusual names, such as bash's functions, so they are renamed.
ESCAPED_PREFIX: Final = "SWARM_ESCAPED_"
#: The mode of a host that has the caller's files only under relative paths.
NO_SANDBOX: Final = "no sandbox"
STARTING_WAIT_S: Final = 0.3
_BACKLOG: Final = 128
_MAX_COMMAND_CHARS: Final = 10_000
_MAIN: Final = "from swarm.apps.programs.hosts.start import run_hub; run_hub()"
#: The shell exits at once, so a program that waits for its children does not wait for the hub.
_IN_BACKGROUND: Final = ("/bin/sh", "-c", '"$@" >/dev/null &', "sh")


class Installation(NamedTuple):
    """An interpreter and its ``sys.path``, with which this project can be imported."""

    python: str
    path: Sequence[str]

    def build_command(self, statement: str) -> list[str]:
        return [self.python, "-I", "-c", f"import sys; sys.path[:] = {list(self.path)!a}; {statement}"]


def get_own_installation() -> Installation:
    """Return this process's installation, without the directories that only its script adds."""
    project = os.path.abspath(__file__).rsplit(os.sep, __name__.count(".") + 1)[0]
    entries = sys.path if sys.flags.safe_path else sys.path[1:]
    return Installation(sys.executable, [*map(os.path.abspath, filter(None, entries)), project])


def listen_privately(prefix: str, name: str) -> tuple[str, _socket.socket]:
    """Return a new directory that only this user can open, and a socket that listens there."""
    directory = f"/tmp/{prefix}-{os.urandom(8).hex()}"  # noqa: S108 -- TMPDIR may be too long for a socket
    os.mkdir(directory, 0o700)
    listener = _socket.socket(_socket.AF_UNIX)
    listener.bind(f"{directory}/{name}")
    listener.listen(_BACKLOG)
    return directory, listener


def _escape_variables() -> dict[str, str]:
    return {
        name if name.isidentifier() and name.isascii() else ESCAPED_PREFIX + os.fsencode(name).hex(): value
        for name, value in os.environ.items()
    }


class Survey(NamedTuple):
    """What a hub knows about its hosts. One that has not answered yet may run calls in place."""

    are_all_in_place: bool
    may_run_in_place: bool
    has_added: bool
    are_all_added: bool


class State(enum.StrEnum):
    CONNECTING = "connecting"
    QUEUED = "queued"
    INSTALLING = "installing"
    JOINED = "joined"
    #: Its worker has had to fetch the program's packages or files. Only the verdict shows this.
    PREPARING = "preparing"
    LOST = "lost"
    RELEASED = "released"
    FAILED = "failed"


class HostReport(NamedTuple):
    """What a hub knows about one worker of a place.

    Attributes:
        mode: How its calls run, in words.
        workers: Its address, and those of the workers that it has replaced.
        error: The reason why it is lost or has failed. ``hint`` is the remedy.
    """

    place: str
    state: str = State.CONNECTING
    cores: int = 0
    mode: str = ""
    workers: Sequence[str] = ()
    is_added: bool = False
    is_in_place: bool = False
    error: str = ""
    hint: str = ""


class Hub:
    """A running hub.

    Attributes:
        has_answered: It has started, so a request will not have to wait for that.
        result_key: The key with which hosts sign their pickles, after ``log_in``. See ``swarm.content.signed_pickles``.
        added_label: The label that keeps a task and its inputs among added hosts, after ``log_in``.
        variables: The environment that it has inherited, if a pool has started it.
    """

    def __init__(self, directory: str) -> None:
        self.directory: Final = directory
        self.has_answered = False
        self.result_key = ""
        self.added_label = ""
        self.variables: dict[str, str] = {}

    @classmethod
    def start(
        cls, places: Sequence[Place], command: Sequence[str], installation: Installation, **options: object
    ) -> Hub:
        """Start a hub that ends with this process. It has its own process group, which the terminal does not signal.

        Args:
            places: Where it starts workers.
            command: The program's interpreter and its arguments.
            installation: The one with which it runs.
            options: The other fields of ``swarm.apps.programs.hosts.start.Program``.
        """
        directory, listener = listen_privately("swarm-hub", SOCKET_FILE)
        arguments = {"pid": os.getpid(), "group": os.getpgrp(), "directory": directory, "places": places, **options}
        arguments.update(python=command[0], command=ascii([os.getcwd(), *command[1:]])[:_MAX_COMMAND_CHARS])
        arguments["script"] = identify_script(os.getcwd(), command[1:])[:_MAX_COMMAND_CHARS]
        try:
            listener_copy = os.dup(listener.fileno())  # one of the two differs from LISTENER
            source = listener_copy if listener.fileno() == LISTENER else listener.fileno()
            argv = [*_IN_BACKGROUND, *installation.build_command(_MAIN), json.dumps(arguments)]
            actions = [(os.POSIX_SPAWN_DUP2, source, LISTENER)]
            pid = os.posix_spawn(argv[0], argv, _escape_variables(), file_actions=actions, setpgroup=0)
            os.close(listener_copy)
        finally:
            listener.close()
        with contextlib.suppress(ChildProcessError):  # the program ignores SIGCHLD
            os.waitpid(pid, 0)
        return cls(directory)

    def log_in(self, journal: str | None, pool: str) -> dict[str, str]:
        """Wait for the root, and return the variables with which a new pool logs in. Calls in place use the journal."""
        login = self._request("log_in", journal=journal, pool=pool)
        self.result_key = login["result_key"]
        self.added_label = login["added_label"]
        return {"SWARM_URL": login["url"], "SWARM_KEY": login["key"], "SWARM_PROFILE": f"{self.directory}/profile"}

    def check(self) -> Survey:
        """Ask about the hosts.

        Raises:
            ConfigurationError: No place is left.
        """
        return Survey(*self._request("check"))

    def note_demand(self, pool: str, tasks: int, *, has_state: bool) -> None:
        """See ``swarm.apps.programs.hosts.lifecycle.Lifecycle``."""
        self._request("note_demand", pool=pool, tasks=tasks, has_state=has_state)

    def close_pool(self, pool: str) -> None:
        with contextlib.suppress(ConfigurationError):
            self._request("close_pool", pool=pool)

    def allow_wheels(self, wheels: Sequence[tuple[str, str, str]]) -> None:
        """Let the hosts download some wheels, each given by its package's name, its URL and its SHA-256."""
        self._request("allow_wheels", wheels=wheels)

    def offer_files(self, offer: dict[str, Sequence[str]], secrets: dict[str, str]) -> None:
        """See ``swarm.apps.programs.hosts.file_server.FileServer``."""
        self._request("offer_files", offer=offer, secrets=secrets)

    def is_added(self, worker: str) -> bool:
        """Return whether the worker with an address has connected from an added host during this run."""
        return bool(self._request("is_added", worker=worker))

    def was_interrupted(self, task: str) -> bool:
        """Return whether a task has lost a host on which it ran in place."""
        return bool(self._request("was_interrupted", task=task))

    def list_hosts(self, wait_s: float = STARTING_WAIT_S) -> list[HostReport]:
        """Return the reports of the workers, or none if the hub does not start within some time."""
        try:
            reports = self._request("list_hosts", None if self.has_answered else wait_s)
        except ConfigurationError:
            return []
        return [HostReport(*report) for report in reports]

    def describe_losses(self) -> str:
        """Return the summary's lines about the calls that have lost their hosts, if there are any."""
        with contextlib.suppress(ConfigurationError):
            if self.has_answered:
                return str(self._request("describe_losses"))
        return ""

    def close_prompt(self) -> None:
        """End an open prompt for a password. It could not turn the terminal's echo on after the program has exited."""
        import fcntl
        import signal

        path = f"{self.directory}/{PROMPT_FILE}"
        with contextlib.suppress(OSError, ValueError), open(path, "rb") as file:
            os.unlink(path)  # the prompts that are waiting for their turn then give up
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                os.kill(int(file.read()), signal.SIGTERM)
                fcntl.flock(file, fcntl.LOCK_SH)

    def _request(self, name: str, timeout_s: float | None = None, /, **arguments: object) -> Any:
        import socket

        try:
            with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as file:
                connection.settimeout(timeout_s)  # the program may have set a default
                connection.connect(f"{self.directory}/{SOCKET_FILE}")
                connection.sendall(json.dumps([name, arguments]).encode() + b"\n")
                answer = json.loads(file.readline())
        except (OSError, ValueError) as exc:
            raise ConfigurationError("the process that connects this program to its hosts has ended") from exc
        self.has_answered = True
        if "error" in answer:
            raise ConfigurationError(answer["error"])
        return answer["value"]


#: The hub for the places and the grants of each of this process's pools.
HUBS: Final[dict[tuple[tuple[Place, ...], tuple[str, ...]], Hub]] = {}


@atexit.register
def _close_prompts(pid: int = os.getpid()) -> None:
    if pid == os.getpid():
        for hub in HUBS.values():
            hub.close_prompt()
