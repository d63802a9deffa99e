"""Workers of other platforms: Arm Linux under QEMU, and Windows under Wine.

``scripts/dev/arm`` and ``scripts/dev/wine`` install their Pythons and packages. They run this checkout's code.
"""

from __future__ import annotations

import contextlib
import importlib.metadata
import os
import shlex
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import attrs

from harness.network.netns import Namespace
from harness.scene import PROJECT
from harness.tied import tied

#: The following are substitutes for what Wine 8 lacks. Extensions written in Rust need this library.
_BCRYPT_PRIMITIVES: Final = """
unsigned char SystemFunction036(void *buffer, unsigned long size);  /* RtlGenRandom */
__declspec(dllexport) int ProcessPrng(void *buffer, unsigned long long size) { return SystemFunction036(buffer, size); }
"""
#: dnspython reads this key when libp2p is imported.
_INTERFACES_KEY: Final = r"HKLM\SYSTEM\CurrentControlSet\Services\Tcpip\Parameters\Interfaces"
#: Python does not start if its output is a file that Wine has inherited.
_USE_PIPES: Final = "[ -p /dev/stdout ] || exec > >(cat) 2> >(cat >&2)\n"
_SITECUSTOMIZE: Final = """
import _winapi
import json
import os
import sys

sys.modules["_wmi"] = None  # platform.system() would abort
del _winapi.CopyFile2  # so would shutil.copy2()


class PatchTrio:  # Wine has only the request for a socket's base handle
    def find_spec(self, name, path, target=None):
        if name == "trio._core._generated_run":
            io = sys.modules["trio._core._io_windows"]
            get_socket = io._get_underlying_socket
            io._get_underlying_socket = lambda sock, which=None: get_socket(sock)


def record_powershell(event, arguments):  # Wine's powershell.exe does nothing
    if event == "subprocess.Popen" and arguments[1].startswith("powershell.exe "):
        with open("C:/powershell.json", "w") as file:
            json.dump({"command": arguments[1], "environment": dict(arguments[3] or os.environ)}, file)


sys.meta_path.insert(0, PatchTrio())
sys.addaudithook(record_powershell)
"""


@attrs.frozen
class Emulator:
    """A Python of another platform.

    Attributes:
        python: A script that runs it, with this project installed.
        packages: A directory on its path, to which a test can add packages.
        convert_path: Returns the name that a path has there.
    """

    python: Path
    packages: Path
    convert_path: Callable[[Path], str] = str

    def command(self, *arguments: str | Path) -> list[str]:
        """Return the command line of ``swarm-worker``."""
        return [str(self.python), "-P", "-m", "swarm.cli.worker", *map(str, arguments)]


@attrs.frozen(kw_only=True)
class Windows(Emulator):
    """Python under Wine.

    Attributes:
        wine: A script that runs any program there, without the paths of that Python and of this project.
        drive: The directory of drive C.
    """

    wine: Path
    drive: Path

    def add_substitutes(self, prefix: Path) -> None:
        """Make another Python work under Wine."""
        (prefix / "Lib/sitecustomize.py").write_text(_SITECUSTOMIZE)


def create_arm(directory: Path) -> Emulator:
    prefix = _install("arm")
    emulator = _add_project(directory)
    # The script passes for the interpreter, so that the worker starts its parsers with it.
    variables = {"PYTHONHOME": prefix, "PYTHONPATH": f"{PROJECT}:{emulator.packages}"}
    qemu = ["qemu-aarch64-static", "-L", "/usr/aarch64-linux-gnu", "-0", emulator.python, prefix / "bin/python"]
    _write_script(emulator.python, variables | {"PATH": os.environ["PATH"]}, qemu)
    return emulator


@contextlib.contextmanager
def open_wine(directory: Path, machine: Namespace) -> Iterator[Windows]:
    """Set up Windows in a new directory. Its server creates all sockets, so that runs in the namespace too."""
    prefix = _install("wine")
    wine = directory / "wine"
    wine.mkdir()
    base = _add_project(directory)
    emulator = Windows(base.python, base.packages, _convert_to_windows, wine=directory / "run", drive=wine / "drive_c")
    (emulator.packages / "sitecustomize.py").write_text(_SITECUSTOMIZE)
    variables = {
        "WINEPREFIX": str(wine),
        "WINEDEBUG": "-all",
        # No downloads, no menus in the user's home, and no debugger that holds a crashed program.
        "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",
        "LC_ALL": "C.UTF-8",
    }
    _write_script(emulator.wine, variables | {"PYTHONPATH": ""}, [*machine.prefix, "wine"], _USE_PIPES)
    paths = {
        "WINEPATH": _convert_to_windows(prefix / "Library/bin"),
        "PYTHONPATH": f"{_convert_to_windows(PROJECT)};{_convert_to_windows(emulator.packages)}",
    }
    _write_script(emulator.python, variables | paths, [*machine.prefix, "wine", prefix / "python.exe"], _USE_PIPES)
    environment = os.environ | variables

    def run(*command: str | Path, source: str = "") -> None:
        # Wine's background processes would keep a pipe open.
        with (directory / "log").open("a") as log:
            command = (*machine.prefix, *command)
            subprocess.run(command, input=source, text=True, env=environment, stdout=log, stderr=log, check=True)

    with subprocess.Popen(tied([*machine.prefix, "wineserver", "--foreground", "--persistent"]), env=environment):
        try:
            run("wine", "winecfg", "-v", "win10")
            run("wine", "reg", "add", _INTERFACES_KEY, "/f")
            library = emulator.drive / "windows/system32/bcryptprimitives.dll"
            run("x86_64-w64-mingw32-gcc", "-shared", "-o", library, "-xc", "-", "-ladvapi32", source=_BCRYPT_PRIMITIVES)
            yield emulator
        finally:
            run("wineserver", "--kill")  # it ends the processes of this directory


def _convert_to_windows(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")


def _install(name: str) -> Path:
    return Path(subprocess.check_output([PROJECT / "scripts/dev" / name], text=True).strip())


def _add_project(directory: Path) -> Emulator:
    """Copy the project's metadata, which has its entry points, and compile it. An emulator would take minutes."""
    packages = directory / "packages"
    metadata = packages / "task_swarm-0.dist-info"
    metadata.mkdir(parents=True)
    for name in ("METADATA", "entry_points.txt"):
        (metadata / name).write_text(importlib.metadata.distribution("task-swarm").read_text(name) or "")
    native = subprocess.check_output([PROJECT / "scripts/dev/install", "python"], text=True).strip()
    subprocess.run([native, "-I", "-m", "compileall", "-q", PROJECT / "swarm"], check=True)
    return Emulator(directory / "python", packages)


def _write_script(path: Path, variables: dict[str, object], command: list[str | Path], set_up: str = "") -> None:
    exports = "".join(f"export {name}={shlex.quote(str(value))}\n" for name, value in variables.items())
    path.write_text(f'#!/bin/bash\n{exports}{set_up}exec {shlex.join(map(str, command))} "$@"\n')
    path.chmod(0o700)
