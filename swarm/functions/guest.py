"""The preparation of a child process for the modules of a bundle."""

from __future__ import annotations

import json
import os
import sys
from concurrent.futures import Executor
from pathlib import Path
from typing import Any, Final, NoReturn

import swarm
from swarm.errors import ConfigurationError

__all__: list[str] = []

#: The directory of a bundle that is first on the function's ``sys.path``.
CODE_DIRECTORY: Final = "code"
#: The program's command line, which a bundle has only if its code reads that.
ARGUMENTS_FILE: Final = "arguments.json"


class _Pool(Executor):
    """A pool that a module can create, but not use."""

    def __init__(self, *_args: Any, **_kwargs: Any) -> None:
        pass

    def submit(self, *_args: Any, **_kwargs: Any) -> NoReturn:
        _refuse()

    put = submit


def enter_bundle(directory: Path) -> None:
    """Make this process look like the program that has sent a bundle."""
    os.chdir(directory / CODE_DIRECTORY)
    sys.path.insert(0, str(directory / CODE_DIRECTORY))
    file = directory / ARGUMENTS_FILE
    sys.argv = json.loads(file.read_bytes()) if file.is_file() else [""]
    # A script imports these for its main block. The sandbox does not have the packages that they need.
    vars(swarm).update(Pool=_Pool, crawl=_refuse, acrawl=_refuse)


def _refuse(*_args: Any, **_kwargs: Any) -> NoReturn:
    raise ConfigurationError(
        "code that was sent to a worker cannot use the swarm itself",
        hint='move the use of the pool under: if __name__ == "__main__":',
    )
