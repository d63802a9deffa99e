"""Objects whose modules are imported on first use, so that a job of functions does not load the crawler.

A target has the form ``"module:name"``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pkgutil import resolve_name
from typing import Any

__all__: list[str] = []


def lazy_function(target: str) -> Callable[..., Any]:
    """Return a function that imports another one and calls it."""

    def call(*args: object, **kwargs: object) -> Any:
        return resolve_name(target)(*args, **kwargs)

    return call


def lazy_instance(target: str, *args: object, **kwargs: object) -> Any:
    """Return a proxy that instantiates a class when an attribute other than ``aclose`` is first read."""
    return _Proxy(partial(lazy_function(target), *args, **kwargs))


class _Proxy:
    def __init__(self, create: Callable[[], Any]) -> None:
        self._create = create
        self._instance: Any = None

    def __getattr__(self, name: str) -> Any:
        if self._instance is None:
            self._instance = self._create()
        return getattr(self._instance, name)

    async def aclose(self) -> None:
        if self._instance is not None:
            await self._instance.aclose()
