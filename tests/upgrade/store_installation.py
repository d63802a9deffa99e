"""Recorder of a home directory in which the root's line has installed a worker as a service.

``scripts/dev/old_data --installation`` calls ``record``. The result has the root's data, and ``home`` with all that the
line and the service have written, except Python and the packages. Recording downloads those, and needs bubblewrap.
"""

from __future__ import annotations

import hashlib
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from harness.one_line import INSTALLATION, copy_packages, resolve_locks
from harness.scene import Scene, noop, until
from rendezvous.api.installer.python import ensure_archive, read_builds
from swarm.installer.line import Shell, format_line
from tests.upgrade.store_crawls import FUTURE_CLOCK, delete_machine_files
from tests.upgrade.store_functions import ROOT_OPTIONS

#: Fixed, because the worker stores its root's URL. No other test listens on this loopback address.
HOST: Final = "127.0.0.99"
PORT: Final = 18101
#: The launcher and the unit have absolute paths, so the user's home directory is always here.
HOME: Final = Path("/srv")
UNIT: Final = ".config/systemd/user/swarm-worker.service"
DATA: Final = ".local/share/task-swarm/worker"
PAYOUT: Final = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
_OPTIONS: Final = (
    *("--name", "kitchen pc", "--credit", "Ada's lab", "--label", "eu", "--max-disk", "2GB"),
    *("--payout", PAYOUT, "--p2p", "off", "--mdns", "off"),
)
#: A stand-in for systemd, which runs the unit's command.
_SYSTEMCTL: Final = f"""#!/bin/sh
if [ "$2" = start ]; then sh -c "$(sed -n 's/^ExecStart=://p' {HOME / UNIT})" >/dev/null 2>&1 </dev/null & fi
"""
_INSTALL_TIMEOUT_S: Final = 240
_OMITTED: Final = ("python-*", "packages-*")


def record(code: Path, directory: Path) -> None:
    """Fill ``directory`` by running the release in ``code``."""
    home = directory / "home"
    home.mkdir()
    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        tools = Path(scratch, "tools")
        tools.mkdir()
        copy_packages(resolve_locks("x86_64-manylinux_2_28", "worker", "build"), tools)
        ensure_archive(read_builds()["linux-64"])  # with its clock, the root would reject every certificate
        (tools / "systemctl").write_text(_SYSTEMCTL)
        (tools / "systemctl").chmod(0o755)
        Path(scratch, "sitecustomize.py").write_text(FUTURE_CLOCK)
        root = scene.root(*ROOT_OPTIONS, host=HOST, port=PORT, env={"PYTHONPATH": scratch})
        script = root.api.call("GET", Shell.SH.path).raw
        line = format_line(Shell.SH, hashlib.sha256(script).hexdigest(), root.url, root.join_link)
        job = root.api.submit([noop()])["job"]

        sandbox = ["bwrap", "--dev-bind", "/", "/", "--bind", home, HOME, "--bind", tools, "/usr/local/bin"]
        sandbox += ["--chdir", HOME, "--unshare-pid", "--proc", "/proc", "--die-with-parent"]
        sandbox += ["--unshare-uts", "--hostname", "example"]
        variables = {"HOME": str(HOME), "PATH": "/usr/local/bin:/usr/bin:/bin"}
        variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/usr/local/bin"}
        # The service ends with the sandbox, when its standard input is closed.
        commands = f"{line} {shlex.join(_OPTIONS)} --service && cat"
        with subprocess.Popen([*sandbox, "sh", "-c", commands], env=variables, stdin=subprocess.PIPE) as shell:
            until(
                lambda: shell.poll() is not None or root.api.job(job)["done"], "the task", within_s=_INSTALL_TIMEOUT_S
            )
        assert shell.returncode == 0, scene.tails()
        root.process.stop()
        shutil.move(root.data, directory)
    for pattern in _OMITTED:
        for path in list((home / INSTALLATION).glob(pattern)):
            shutil.rmtree(path)
    for script in list((home / INSTALLATION).glob("bin/[Aa]ctivate*")):  # these are part of Python
        script.unlink()
    delete_machine_files(directory)
