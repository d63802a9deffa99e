"""The replacement of this program by another, which keeps its terminal or its service."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence


class Restart(BaseException):
    """A request to run another program in place of this one, once the stack has been unwound."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        super().__init__()
        self._command = list(command)
        self._environment = dict(environment)

    def run(self) -> int:
        """Replace this process. Windows cannot, so there this waits for the program and returns its exit code."""
        sys.stdout.flush()
        sys.stderr.flush()
        if sys.platform == "win32":
            for number in (signal.SIGINT, signal.SIGBREAK):  # the console sends these to the program too
                signal.signal(number, lambda *_: None)
            return subprocess.call(self._command, env=self._environment)
        return os.execve(self._command[0], self._command, self._environment)  # noqa: S606
