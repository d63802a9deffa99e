"""The description of libraries' variables, in the program's process and in a new interpreter.

That interpreter runs this file as its script, so it imports only the standard library.
"""

from __future__ import annotations

import contextlib
import hashlib
import importlib
import io
import pickle
import sys
from collections.abc import Sequence
from typing import Any, Final

#: A module, some attributes, and whether the last is a function that returns the value.
Address = tuple[str, tuple[str, ...], bool]
#: A value's type, its digest, its pickle unless that is large or impossible, and the items of a dictionary.
Description = tuple[str, bytes, bytes | None, "dict[Any, Description] | None"]

#: The type of a variable whose object does not exist yet.
NO_OWNER: Final = ""
_MAX_PICKLE_BYTES: Final = 1_000_000
_MAX_ITEMS: Final = 10_000
_MAX_DEPTH: Final = 4
#: Its pickles name each class and function in one instruction.
_PROTOCOL: Final = 3


def describe_variables(addresses: Sequence[Address]) -> dict[Address, Description]:
    """Return the description of each variable that exists."""
    found: dict[Address, Description] = {}
    for address in addresses:
        module, path, is_getter = address
        with contextlib.suppress(Exception):  # a library's property may raise anything
            owner: object = sys.modules[module]
            for name in path[:-1]:
                owner = getattr(owner, name, None)
            if owner is None:
                found[address] = NO_OWNER, b"", None, None
            else:
                value = getattr(owner, path[-1])
                found[address] = _describe(value() if is_getter else value, _MAX_DEPTH)
    return found


def is_opaque(description: Description) -> bool:
    """Return whether a value or one of its items has no pickle. Its digest is then only a name, which is ambiguous."""
    _, digest, _, items = description
    if items is not None:
        return any(map(is_opaque, items.values()))
    is_text = digest.decode(errors="ignore").encode() == digest
    return is_text and b":" in digest


def _describe(value: Any, depth: int) -> Description:
    kind = type(value)
    items = None
    if depth and issubclass(kind, dict) and len(value) <= _MAX_ITEMS:
        # The methods of a subclass may have effects: Matplotlib's would choose a backend.
        pairs = [(key, item) for key, item in list(dict.items(value)) if type(key) in (str, int)]
        if len(pairs) == len(value):
            items = {key: _describe(item, depth - 1) for key, item in pairs}
    data = _pickle(value) if items is None or kind is dict else None
    if data is None:
        name = f"{getattr(value, '__module__', '')}:{getattr(value, '__qualname__', '')}"
        return kind.__name__, name.encode(), None, items
    compared = _pickle(sorted(value, key=repr)) if kind in (set, frozenset) else data
    digest = hashlib.sha256(compared or b"").digest()
    return kind.__name__, digest, data if len(data) <= _MAX_PICKLE_BYTES else None, items


def _pickle(value: object) -> bytes | None:
    file = io.BytesIO()
    pickler = pickle.Pickler(file, _PROTOCOL)
    pickler.fast = True  # equal values then have equal pickles
    try:
        pickler.dump(value)
    except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
        return None
    return file.getvalue()


def _main() -> None:
    """Import the modules that standard input names, and write their variables' descriptions to a descriptor."""
    sys.path[:], addresses, plugins, descriptor = pickle.load(sys.stdin.buffer)  # noqa: S301 -- the program's own
    for module, _, _ in addresses:
        importlib.import_module(module)
    for module in plugins:
        with contextlib.suppress(Exception):  # its package may have created it
            importlib.import_module(module)
    with open(descriptor, "wb") as file:
        pickle.dump(describe_variables(addresses), file)


if __name__ == "__main__":
    _main()
