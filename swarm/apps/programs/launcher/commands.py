"""The search for an installed command, such as ``pylint``, and for the interpreter that the system would give it."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from swarm.apps.programs.launcher.interpreters import find_on_path
from swarm.errors import ConfigurationError

_HEAD_BYTES: Final = 8192
_PYTHON: Final = r"(?i)(.*-)?(python|pypy)[\d.]*[a-z]?"
#: Installers start a script with ``sh`` if the interpreter's path is long, relative or has a space. Python reads the
#: shell's command as a string.
_SHELL_START: Final = r""".*\n(?:'''exec'|"exec") (.+) "\$0" "\$@\""""
#: A shim of pyenv or asdf passes its name to that program, which chooses the real command.
_SHIM: Final = r'(?m)^exec (\S*(?:pyenv|asdf)"?) exec '


class Command(NamedTuple):
    """An installed Python program.

    Attributes:
        python: Its interpreter.
        flags: The options that it gives that interpreter.
        script: The file that the interpreter runs. It is the one on ``PATH``, unless that is a shim.
    """

    python: str
    flags: Sequence[str]
    script: str


def split_flags(arguments: Sequence[str]) -> tuple[list[str], int | None]:
    """Return Python's own options without their values, and the index of the script's name if there is one."""
    flags: list[str] = []
    words = iter(enumerate(arguments))
    for index, word in words:
        if word == "-":
            break
        if not word.startswith("-"):
            return flags, index
        flags.append(word)
        if re.match("-[^WX-]*[cm]", word):
            break
        if re.fullmatch("-[^WX]*[WX]", word):
            next(words, None)
    return flags, None


def has_flag(flags: Sequence[str], letters: str) -> bool:
    return any(re.match(f"-[^WXcm-]*[{letters}]", flag) for flag in flags)


def allow_variables(flags: Sequence[str]) -> list[str]:
    """Return Python's options without the effect of ``-E``, which ``-I`` includes."""

    def replace(letters: re.Match[str]) -> str:
        return letters[0].replace("E", "").replace("I", "sP")

    return [flag for flag in (re.sub("^-[^WX-]*", replace, one) for one in flags) if flag != "-"]


def locate_command(name: str) -> str | None:
    """Return the file on ``PATH`` that a name stands for, unless Python can run that name itself.

    Raises:
        ConfigurationError: It is an interpreter.
    """
    if re.fullmatch(_PYTHON, os.path.basename(name)) and not _may_be_script(name):
        raise ConfigurationError(
            f"swarm python takes a script or a command, but {name} is an interpreter",
            hint="leave it out; to choose one, activate its environment, or put its directory first on PATH",
        )
    is_directory = os.path.isdir(name) and not os.path.exists(f"{name}/__main__.py")
    if "/" in name or (os.path.exists(name) and not is_directory):
        return None
    return find_on_path(name)


def read_command(path: str) -> Command:
    """Return how the system would run a file, or raise ``ConfigurationError`` if it would not use Python."""
    name = os.path.basename(path)
    script = path
    head = _read_head(path)
    if shim := re.search(_SHIM, head):
        script = _run_shell(f'{shim[1]} which "$0"', name).removesuffix("\n")
        head = _read_head(script)
        os.environ["PATH"] = os.pathsep.join([os.path.dirname(script), *os.get_exec_path()])  # as the shim does
    program, *flags = _read_interpreter(script, head) or [""]
    if not re.fullmatch(_PYTHON, os.path.basename(program)):
        kind = f"a script for {os.path.basename(program)}" if program else "not a script"
        raise ConfigurationError(
            f"{name} is not a Python program: {script} is {kind}",
            hint="swarm python runs only Python programs; if this one starts such a program, name that instead",
        )
    python = program if "/" in program else find_on_path(program)
    if python is None or not os.access(python, os.X_OK):
        raise ConfigurationError(f"{script} needs {program}, which was not found", hint=f"install {name} again")
    return Command(python, flags, script)


def _may_be_script(path: str) -> bool:
    """Return whether Python could run a path. A compiled program has null bytes in its header."""
    if not os.path.isfile(path):
        return os.path.exists(path)
    with open(path, "rb") as file:
        start = file.read(_HEAD_BYTES)
    return start.startswith(b"PK") or b"\0" not in start  # the first is a zip application


def _read_head(path: str) -> str:
    """Return the start of a script, or nothing for any other file."""
    with open(path, "rb") as file:
        return os.fsdecode(file.read(_HEAD_BYTES)) if file.read(2) == b"#!" else ""


def _read_interpreter(script: str, head: str) -> list[str]:
    """Return the program that runs a script, and its options."""
    words = head.partition("\n")[0].split()
    if words and os.path.basename(words[0]) == "env":
        del words[0]
        if words[:1] == ["-S"]:
            del words[0]
    if words and os.path.basename(words[0]) in ("sh", "bash") and (start := re.match(_SHELL_START, head)):
        return _run_shell(f"printf '%s\\n' {start[1]}", script).splitlines()
    return words


def _run_shell(command: str, name: str) -> str:
    """Return the output of a command that has a name as its ``$0``."""
    import subprocess

    done = subprocess.run(["/bin/sh", "-c", command, name], stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode:
        raise ConfigurationError(f"{name} does not start", hint=os.fsdecode(done.stderr).strip())
    return os.fsdecode(done.stdout)
