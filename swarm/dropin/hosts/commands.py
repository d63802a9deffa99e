"""The command that starts a place's shell, and its prompts."""

from __future__ import annotations

import getopt
import os
import shlex
from pathlib import Path
from typing import Final

from swarm.dropin.hosts.client import PROMPT_FILE, Installation
from swarm.dropin.hosts.places import Place
from swarm.dropin.hosts.shell import QUEUE_GUARD
from swarm.process.locks import is_held

__all__: list[str] = []

_ASKPASS: Final = "from swarm.dropin.hosts.askpass import main; main()"
_SSH_OPTIONS: Final = "46AaCfGgKkMNnqsTtVvXxYyB:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"


def build_command(place: Place) -> list[str]:
    program, *arguments = place.words
    if os.path.basename(program) != "ssh":
        return [os.path.expanduser(program), *arguments, "sh"]
    remote = _find_remote_command(arguments)
    if not (place.is_queued and remote):
        return [program, "-T", *arguments, "sh"]
    return [program, "-T", *arguments[: -len(remote)], QUEUE_GUARD, "|", "(", *remote, "sh", ";", "kill", "0", ")"]


def _find_remote_command(arguments: list[str]) -> list[str]:
    """Return the arguments of ``ssh`` that follow the destination and the options on both sides of it."""
    try:
        _, rest = getopt.getopt(arguments, _SSH_OPTIONS)
        return getopt.getopt(rest[1:], _SSH_OPTIONS)[1]
    except getopt.GetoptError:  # ssh reports it, unless it is a later version's option
        return []


class Prompts:
    """The prompts of ``ssh``, which go through ``askpass`` if there is a terminal.

    Attributes:
        variables: The environment of the places' commands.
    """

    def __init__(self, directory: Path, installation: Installation) -> None:
        self.variables: Final = dict(os.environ)
        self._lock_file: Final = directory / PROMPT_FILE
        if not _has_terminal() or os.environ.get("SSH_ASKPASS_REQUIRE"):  # the user may have chosen how to answer
            return
        self._lock_file.touch()
        program = directory / "askpass"  # the variable cannot have arguments
        command = shlex.join([*installation.build_command(_ASKPASS), str(self._lock_file)])
        program.write_bytes(os.fsencode(f'#!/bin/sh\nexec {command} "$@"\n'))
        program.chmod(0o700)
        if os.access(program, os.X_OK):
            self.variables.update(SSH_ASKPASS=str(program), SSH_ASKPASS_REQUIRE="force")

    def is_open(self) -> bool:
        """Return whether a prompt is waiting for its answer."""
        return is_held(self._lock_file)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        return False
    return True
