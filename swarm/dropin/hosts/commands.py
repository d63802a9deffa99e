"""The command that starts a place's shell."""

from __future__ import annotations

import getopt
import os
import shlex
from typing import Final

from swarm.dropin.hosts.places import Place

__all__: list[str] = []

_SSH_OPTIONS: Final = "46AaCfGgKkMNnqsTtVvXxYyB:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"
#: Without a terminal, sshd does not end a command whose client has gone, and a queued job reads no input. This loop
#: notices that its stderr is closed, and ends the session's processes. It is valid in every login shell, also in csh.
_END_WITH_CLIENT: Final = (
    """sh -c '(trap "" PIPE; while kill -0 $PPID && echo >&3; do sleep 1; done; kill 0) 3>&2 >/dev/null 2>&1 &' ;"""
)


def build_command(place: Place) -> list[str]:
    program, *arguments = place.words
    if os.path.basename(program) != "ssh":
        return [os.path.expanduser(program), *arguments, "sh"]
    remote = _find_remote_command(arguments)
    own = arguments[: len(arguments) - len(remote)]
    if not remote:
        return [program, "-T", *own, "sh"]
    return [program, "-T", *own, _END_WITH_CLIENT, *remote, "sh"]


def _find_remote_command(arguments: list[str]) -> list[str]:
    """Return the arguments of ``ssh`` that follow the destination and the options on both sides of it."""
    try:
        _, rest = getopt.getopt(arguments, _SSH_OPTIONS)
        return getopt.getopt(rest[1:], _SSH_OPTIONS)[1]
    except getopt.GetoptError:  # ssh reports it, unless it is a later version's option
        return []


def write_askpass(path: str, command: list[str]) -> None:
    """Write a program for ``SSH_ASKPASS``, which cannot have arguments."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o700), "w", encoding="utf-8") as file:
        file.write(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
