"""Imports that are postponed, or made from a background thread.

A target has the form ``"module:name"``.
"""

from __future__ import annotations

import contextlib
import importlib.util
import sys
import threading
from collections.abc import Callable, Iterator
from functools import cache
from pkgutil import resolve_name
from types import ModuleType
from typing import Any

_import_lock = threading.Lock()


def import_exclusively(name: str) -> Any:
    """Import a module from a background thread, after any other import of this kind has finished.

    Python fails with a deadlock error if two threads enter one package through different modules. libp2p and
    ipfshttpclient both do that with multiaddr.
    """
    with _import_lock:
        return importlib.import_module(name)


def lazy_function(target: str) -> Callable[..., Any]:
    """Return a function that imports another one and calls it."""

    def call(*args: object, **kwargs: object) -> Any:
        return resolve_name(target)(*args, **kwargs)

    return call


@cache
def import_httpx() -> None:
    """Import httpx without its command line and its trio backend, which take two thirds of the time."""
    if "httpx" in sys.modules or "trio" in sys.modules:  # the application uses them itself
        return
    with (
        _defer_import("httpx._main", __path__=[], main=lazy_function("httpx._main:main")),
        _defer_import("trio", __spec__=importlib.util.find_spec("trio")),
    ):
        httpx = importlib.import_module("httpx")
        importlib.import_module("httpcore")
    vars(httpx).pop("main", None)
    vars(httpx).setdefault("__getattr__", _read_httpx_command)


def _read_httpx_command(name: str) -> object:
    if name != "main":
        raise AttributeError(f"module 'httpx' has no attribute {name!r}")
    try:
        return resolve_name("httpx._main:main")
    except ImportError:  # its dependencies are optional
        return lazy_function("httpx._main:main")


@contextlib.contextmanager
def _defer_import(name: str, **attributes: object) -> Iterator[None]:
    """Make ``import name`` bind a stand-in, which imports the module when one of its attributes is first read.

    This is for third-party packages that import what we do not use. The stand-in has the given ``attributes``
    without importing the module.
    """
    stand_in = ModuleType(name)

    def remove() -> None:
        if sys.modules.get(name) is stand_in:
            sys.modules.pop(name, None)

    def read(attribute: str) -> Any:
        remove()
        return getattr(importlib.import_module(name), attribute)

    vars(stand_in).update(attributes, __getattr__=read)
    sys.modules.setdefault(name, stand_in)
    try:
        yield
    finally:
        remove()
