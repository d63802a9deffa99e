"""The comparison of libraries' variables with those of a new interpreter, and the steps that repeat the changes."""

from __future__ import annotations

import functools
import operator
import pickle
import pickletools
import pkgutil
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from swarm.apps.functions.privacy.known import MIN_SECRET_CHARS
from swarm.apps.functions.privacy.values import has_suspect_name, is_plain, is_random
from swarm.apps.programs.encoding.definitions import Reduced
from swarm.apps.programs.imitation import library_values
from swarm.apps.programs.imitation.library_sites import Site, Variable
from swarm.apps.programs.imitation.library_values import Address, Description
from swarm.apps.programs.imitation.library_watch import list_modules, read_module
from swarm.system.text.secrets import is_sensitive_name

_IMPORT_TIMEOUT_S: Final = 120
_TEXT_OPERATIONS: Final = frozenset({"BINUNICODE", "BINBYTES", "SHORT_BINBYTES"})
#: A text in a library's source: a string, an attribute or a keyword.
_SOURCE_FORMS: Final = (b"'%b'", b"self.%b =", b" %b=")
#: Such as the name of a font.
_WORDS: Final = re.compile(r"[A-Za-z ,-]+")


class ComparisonFailed(Exception):
    """It is not known whether some variables have been changed."""


class Change(NamedTuple):
    """A value that differs from that of a new interpreter.

    Attributes:
        keys: Its place within the variable's dictionaries.
        data: Its pickle, or None if it has none, or has been removed.
        is_list: It is a list in both interpreters, so other objects may refer to it.
        has_default: It replaces some text. A library has no default for a user's credentials.
    """

    variable: Variable
    keys: tuple[object, ...]
    data: bytes | None
    is_list: bool = False
    has_default: bool = False

    def list_modules(self) -> set[str]:
        """Return the modules that its pickle names."""
        names = (str(name) for code, name, _ in pickletools.genops(self.data or b".") if code.name == "GLOBAL")
        return {name.partition(" ")[0] for name in names}

    def may_be_secret(self, sites: Iterable[Site]) -> bool:
        """Return whether a name for it suggests a secret, or it has any text that is not plainly harmless."""
        texts = _list_texts(self.data)
        if any(is_random(text) or not self._is_harmless(text) for text in texts):
            return True
        if self._has_unknown_origin([*texts, *map(str, self.keys)]):
            return True
        has_value = any(value for code, value, _ in pickletools.genops(self.data or b".") if code.name != "PROTO")
        names = [self.variable.setter or "", *self.variable.path, *map(str, self.keys)]
        if texts:
            names += (name for site in sites if self.variable in site.variables for name in site.sources)
        if len(texts) > 1:  # some may be the keys of a dictionary
            names += texts
        return has_value and any(map(_names_secret, names))

    def _has_unknown_origin(self, texts: Iterable[str]) -> bool:
        """Return whether no statement shows where a text comes from, and the library's own source lacks it."""
        if self.variable.is_named:
            return False
        source = _read_package(self.variable)
        encoded = [text.encode(errors="replace") for text in texts if text]
        return not all(any(form % text in source for form in _SOURCE_FORMS) for text in encoded)

    def _is_harmless(self, text: str) -> bool:
        if len(text) < MIN_SECRET_CHARS:
            return True
        return bool(_WORDS.fullmatch(text)) if self.has_default and " " in text else is_plain(text)

    def build_step(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        """Return a function and its arguments. They name only the standard library, so any worker can run them."""
        module, path, setter, *_ = self.variable
        value = Reduced(pickle.loads, (self.data,))
        if setter is not None:
            return operator.call, (_refer(module, (setter,)), value)
        keys = (*self.keys, slice(None)) if self.is_list else self.keys
        if not keys:
            return setattr, (_refer(module, path[:-1]), path[-1], value)
        owner = _refer(module, path)
        for key in keys[:-1]:
            owner = Reduced(operator.getitem, (owner, key))
        return operator.setitem, (owner, keys[-1], value)


def find_changes(variables: Sequence[Variable], read: Callable[[Callable[[], Any]], Any]) -> list[Change]:
    """Compare some variables with their values after an import. ``read`` runs a function where the program has them.

    Raises:
        ComparisonFailed: The new interpreter has given no answer.
    """
    addresses = tuple(dict.fromkeys(variable.address for variable in variables))
    present = read(functools.partial(library_values.describe_variables, addresses))
    return list_changes(variables, tuple(present), present)


def list_changes(
    variables: Sequence[Variable], addresses: tuple[Address, ...], present: Mapping[Address, Description]
) -> list[Change]:
    """Compare descriptions with those of a new interpreter, which reads some addresses. See ``find_changes``."""
    # Importing a plugin may change a variable of its package.
    plugins = dict.fromkeys(module for one in variables if not one.is_named for module in list_modules(one))
    try:
        imported = _describe_imported(addresses, tuple(plugins)) if addresses else {}
    except (OSError, subprocess.SubprocessError) as exc:
        raise ComparisonFailed from exc
    changes: list[Change] = []
    for variable in variables:
        if variable.address in present:
            changes += _compare(variable, (), imported.get(variable.address), present[variable.address])
    return list(dict.fromkeys(change._replace(variable=change.variable._replace(may_grow=True)) for change in changes))


@functools.lru_cache(maxsize=16)
def _describe_imported(addresses: tuple[Address, ...], plugins: tuple[str, ...]) -> Mapping[Address, Description]:
    with tempfile.TemporaryFile() as file:
        subprocess.run(
            [sys.executable, "-P", library_values.__file__],
            input=pickle.dumps((sys.path, addresses, plugins, file.fileno())),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[file.fileno()],
            timeout=_IMPORT_TIMEOUT_S,
            check=True,
        )
        file.seek(0)
        descriptions: Mapping[Address, Description] = pickle.load(file)  # noqa: S301 -- that interpreter's
    return descriptions


def _compare(variable: Variable, keys: tuple[Any, ...], old: Description | None, new: Description) -> Iterator[Change]:
    kind, digest, data, items = new
    if old is None:
        if variable.may_grow:
            yield Change(variable, keys, data)
        return
    old_kind, old_digest, old_data, old_items = old
    if old_kind == library_values.NO_OWNER != kind:
        yield Change(variable, keys, None)
    elif items is not None and old_items is not None and variable.setter is None:
        if variable.may_grow and not old_items.keys() <= items.keys():
            yield Change(variable, keys, data)
            return
        for key, item in items.items():
            yield from _compare(variable, (*keys, key), old_items.get(key), item)
    # An item that starts as a bare object is chosen on each machine when it is first used, as a display's backend is.
    elif (kind, digest) != (old_kind, old_digest) and not (keys and old_kind == "object"):
        yield Change(variable, keys, data, is_list=kind == old_kind == "list", has_default=any(_list_texts(old_data)))


@functools.lru_cache(maxsize=1)
def _read_package(variable: Variable) -> bytes:
    return b"".join(map(read_module, list_modules(variable))).replace(b'"', b"'")


def _names_secret(name: str) -> bool:
    return has_suspect_name(name) or is_sensitive_name(name) or name.lower() in ("headers", "licence", "license")


def _list_texts(data: bytes | None) -> list[str]:
    values = [value for code, value, _ in pickletools.genops(data or b".") if code.name in _TEXT_OPERATIONS]
    return [value.decode("latin-1") if isinstance(value, bytes) else str(value) for value in values]


def _refer(module: str, path: Sequence[str]) -> Reduced:
    return Reduced(pkgutil.resolve_name, (f"{module}:{'.'.join(path)}",))
