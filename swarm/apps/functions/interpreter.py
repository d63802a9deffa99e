"""The start of a new interpreter that runs ``swarm.apps.functions.child``."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

#: The child also searches its parent's path, which an application may have extended. If the environment of sent code
#: has packages that are too old for the child, it imports those of that path, and leaves the others to the code.
#: Its own imports leave no garbage that is worth the time of a collection.
_PROGRAM: Final = """import gc, sys
gc.disable()
lifeline, stop, count = map(int, sys.argv[1:4])
path, argv = sys.argv[4 : 4 + count], sys.argv[4 + count :]
sys.path += [entry for entry in path if entry not in sys.path]
try:
    from swarm.apps.functions.child import main
except (ImportError, AttributeError, TypeError):
    shared = {"attr", "attrs", "msgspec", "typing_extensions"}
    def forget(packages):
        for name in [name for name in sys.modules if name.partition(".")[0] in packages]:
            del sys.modules[name]
    forget({"swarm", *shared})
    sys.path[:0] = path
    from swarm.apps.functions.child import main
    import swarm.apps.programs.guest.runner
    del sys.path[:count]
    forget(shared)
gc.freeze()
gc.enable()
main(lifeline, stop, path, argv)"""
#: The value of ``stop`` for a child that does not belong to a local pool.
NO_DESCRIPTOR: Final = -1


class Interpreter(NamedTuple):
    """A command that starts Python, and the directories to add to its path. The default is this process's own."""

    command: Sequence[str] = (sys.executable,)
    path: Sequence[str] | None = None


class Streams(NamedTuple):
    """The descriptors for a child's output. By default, it shares this process's streams."""

    stdout: int | None = None
    stderr: int | None = None
    log: int = NO_DESCRIPTOR


OWN_INTERPRETER: Final = Interpreter()


def start_interpreter(
    connection: int,
    lifeline: int,
    environment: Mapping[str, str],
    *,
    output: Streams | None = None,
    stop: int = NO_DESCRIPTOR,
    flags: Sequence[str] = (),
    argv: Sequence[str] = (),
    directory: str | None = None,
    interpreter: Interpreter = OWN_INTERPRETER,
) -> subprocess.Popen[bytes]:
    """Start a child in its own session, so that Ctrl-C does not reach it, and its descendants can be killed with it.

    ``swarm.apps.functions.child.serve`` describes the descriptors.
    """
    path = [os.path.abspath(entry) for entry in interpreter.path or sys.path]
    output = output or Streams()
    return subprocess.Popen(
        [*interpreter.command, *flags, "-P", "-c", _PROGRAM, str(lifeline), str(stop), str(len(path)), *path, *argv],
        stdin=connection,
        stdout=output.stdout,
        stderr=output.stderr,
        env=environment,
        cwd=directory,
        pass_fds=[descriptor for descriptor in (lifeline, stop, output.log) if descriptor != NO_DESCRIPTOR],
        start_new_session=True,
    )
