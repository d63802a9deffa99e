"""The spider's process, which runs in the Scrapy project's own Python."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from swarm.errors import ConfigurationError

_RUNNER: Final = Path(__file__).with_name("scrapy_runner.py")
#: pip and uv write a script's interpreter on the first line or, if its path is long, in an ``exec`` on the second.
_INTERPRETER: Final = re.compile(rb"""\A#!(?:/bin/sh\n'''exec' ['"]?)?(/[^\n'"]*?/(?:python|pypy)[\d.]*)\b(?!/)""")
_HINT: Final = "activate the project's environment, or pass its interpreter with --python PATH"


def find_project() -> Path | None:
    """Return the directory of the Scrapy project that contains the working directory, if any."""
    here = Path.cwd()
    return next((path for path in (here, *here.parents) if (path / "scrapy.cfg").exists()), None)


def find_python(explicit: str | None, environment: Mapping[str, str]) -> str:
    """Find the interpreter that has the project's Scrapy.

    The candidates are the active virtual environment, a ``.venv`` or ``venv`` in the project, the ``scrapy`` command
    on the path, and this interpreter.

    Raises:
        ConfigurationError: No candidate has Scrapy.
    """
    if explicit is not None:
        python = shutil.which(f"{explicit}/bin/python" if Path(explicit).is_dir() else explicit)
        if python is None:
            raise ConfigurationError(f"--python: {explicit} is not a Python interpreter or a virtual environment")
        return python
    project = find_project() or Path.cwd()
    for prefix in filter(None, (environment.get("VIRTUAL_ENV"), f"{project}/.venv", f"{project}/venv")):
        if Path(prefix, "bin/scrapy").exists():
            return str(Path(prefix, "bin/python"))
    if script := shutil.which("scrapy", path=environment.get("PATH")):
        if match := _INTERPRETER.match(Path(script).read_bytes()):
            return os.fsdecode(match[1])
        if python := shutil.which("python", path=Path(script).parent):  # a shim of pyenv or asdf
            return python
    if importlib.util.find_spec("scrapy") is None:
        raise ConfigurationError("cannot find Scrapy", hint=_HINT)
    return sys.executable


@contextlib.contextmanager
def start_spider(python: str, arguments: Sequence[str]) -> Iterator[tuple[subprocess.Popen[bytes], socket.socket]]:
    """Run a Scrapy command, and yield its process and the socket to it. Kill it if it is still running at the end.

    The process has its own session, so Ctrl-C reaches it only through the bridge.
    """
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            command = [python, str(_RUNNER), str(theirs.fileno()), *arguments]
            process = subprocess.Popen(command, pass_fds=[theirs.fileno()], start_new_session=True)
        try:
            yield process, ours
        finally:
            process.kill()
            process.wait()
