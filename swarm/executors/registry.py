"""The registry of built-in and plugin executors.

A plugin registers a function, an executor or a factory in the ``swarm.executors`` entry point group, under the name of
its kind. Plugins are imported on first use. A plugin that fails to load or uses a built-in name is logged and
skipped. One with the wrong signature is an error.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from importlib.metadata import EntryPoint, entry_points
from typing import Final

import structlog

from swarm.errors import ConfigurationError
from swarm.executors.base import Executor
from swarm.executors.function import SignatureError, is_factory, to_executor
from swarm.executors.noop import Noop

GROUP: Final = "swarm.executors"

#: Matches ``swarm.wire.KindText``. Any other name would make the worker's ``Hello`` invalid.
_KIND: Final = re.compile(r"[a-z][a-z0-9_.-]{0,39}")
_MAX_VERSION_CHARS: Final = 64

log = structlog.get_logger()


class Executors(Mapping[str, Executor]):
    """A mapping of kinds to executors, which are instantiated on first access.

    Args:
        found: The entry point for each kind.
        extra: Executor instances, which take precedence over entry points.
    """

    def __init__(self, found: Mapping[str, EntryPoint], extra: Mapping[str, Executor]) -> None:
        self._entry_points = dict(found)
        self._instances: dict[str, Executor] = dict(extra)

    def __getitem__(self, kind: str) -> Executor:
        if kind not in self._instances:
            executor = _instantiate(self._entry_points[kind])
            if executor is None:
                del self._entry_points[kind]
                raise KeyError(kind)
            self._instances[kind] = executor
        return self._instances[kind]

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._entry_points.keys() | self._instances.keys()))

    def __len__(self) -> int:
        return len(self._entry_points.keys() | self._instances.keys())

    def __contains__(self, kind: object) -> bool:
        return kind in self._entry_points or kind in self._instances

    def add_built_in(self, executors: Mapping[str, Executor]) -> None:
        """Add executors that take precedence over plugins, but not over ``extra``."""
        for kind, executor in executors.items():
            if plugin := self._entry_points.pop(kind, None):
                log.warning("executor_left_out", kind=kind, plugin=plugin.value, why="the kind is built in")
            self._instances.setdefault(kind, executor)

    def kinds(self) -> dict[str, str]:
        """Return the version of each kind. Kinds that fail to load are removed.

        Raises:
            ConfigurationError: A plugin has the wrong signature.
        """
        return {kind: executor.version for kind in tuple(self) if (executor := self.get(kind)) is not None}


def load_executors(
    extra: Mapping[str, Executor] | None = None, *, plugins: Iterable[EntryPoint] | None = None
) -> Executors:
    """Return the ``noop`` executor and the plugins. The applications add theirs later.

    Args:
        extra: Executor instances by kind, which take precedence over plugins and built-in executors.
        plugins: The entry points to use instead of the installed ones.
    """
    by_kind = {}
    for plugin in entry_points(group=GROUP) if plugins is None else plugins:
        if not _KIND.fullmatch(plugin.name):
            why = f"invalid kind name: it must match {_KIND.pattern}"
            log.warning("executor_left_out", kind=plugin.name, plugin=plugin.value, why=why)
        else:
            by_kind[plugin.name] = plugin
    executors = Executors(by_kind, extra or {})
    executors.add_built_in({"noop": Noop()})
    return executors


def check_kind(kind: str) -> None:
    """Raise ``ConfigurationError`` if a root would reject the name of a kind."""
    if not _KIND.fullmatch(kind):
        raise ConfigurationError("the name is invalid", hint="use up to 40 lower-case letters, digits and underscores")


def check_version(executor: Executor) -> None:
    """Raise ``ConfigurationError`` if a root would reject an executor's version."""
    if not isinstance(executor.version, str) or not 0 < len(executor.version) <= _MAX_VERSION_CHARS:
        raise ConfigurationError(
            f"the version must be a string of 1 to {_MAX_VERSION_CHARS} characters, not {executor.version!r}"
        )


def _instantiate(plugin: EntryPoint) -> Executor | None:
    try:
        target = plugin.load()
        executor = to_executor(target() if is_factory(target) else target)
        check_version(executor)
    except SignatureError as exc:
        package = f"\nto run without it, uninstall {plugin.dist.name}" if plugin.dist else ""
        raise ConfigurationError(f"plugin {plugin.value}: {exc}", hint=f"{exc.hint}{package}") from None
    except Exception as exc:  # a missing dependency, for example, must not keep the worker from running other kinds
        why = f"failed to load: {type(exc).__name__}: {exc}"
        log.warning("executor_left_out", kind=plugin.name, plugin=plugin.value, why=why, exc_info=True)
        return None
    return executor
