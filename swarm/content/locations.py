"""The location of a function. The drop-ins need it at start-up, without the format of tasks."""

from __future__ import annotations

import msgspec

__all__: list[str] = []


class Location(msgspec.Struct, frozen=True, omit_defaults=True):
    """Where a child process finds a function."""

    module: str
    #: The function's qualified name in the module.
    name: str
    #: The module's file, if the program runs it as ``__main__``: a URL, or a file name in a bundle.
    main_file: str | None = None
    #: That file was run by its path, so it may have no name under which it can be imported.
    is_script: bool = False
