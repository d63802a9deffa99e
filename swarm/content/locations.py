"""The location of a function. The drop-ins need it at start-up, without the format of tasks."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

#: The names of the module that a program runs. ``multiprocessing`` uses the second one in its children.
MAIN_NAMES: Final = ("__main__", "__mp_main__")


class Location(msgspec.Struct, frozen=True, omit_defaults=True):
    """Where a child process finds a function."""

    module: str
    #: The function's qualified name in the module.
    name: str
    #: The module's file, if the program runs it as ``__main__``: a URL, or a file name in a bundle.
    main_file: str | None = None
    #: That file was run by its path, so it may have no name under which it can be imported.
    is_script: bool = False


def name_module(namespace: Mapping[str, Any]) -> str:
    """Return the name under which another process imports a module, given its globals."""
    name = str(namespace.get("__name__"))
    return locate_in_main(namespace, "").module if name in MAIN_NAMES else name


def locate_in_main(namespace: Mapping[str, Any], name: str) -> Location:
    file = Path(namespace.get("__file__") or "").absolute()
    if not (file.is_file() or file.parent.is_file()):  # the parent of a zipapp's module is the archive
        return Location("__main__", name)
    spec = namespace.get("__spec__")
    if spec is not None and spec.name not in MAIN_NAMES:  # python -m
        return Location(spec.name, name, file.as_uri())
    stem = file.parent.stem if file.stem == "__main__" else file.stem
    return Location(stem, name, file.as_uri(), is_script=True)
