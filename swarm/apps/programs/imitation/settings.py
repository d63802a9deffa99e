"""The settings that calls inherit from the program: those of libraries, of warnings and of logging.

They are found as for workers. Only a new interpreter could tell which values the program has changed, and starting one
is slow. A run therefore records digests of the present values, and asks one only if they differ from an earlier run's.
"""

from __future__ import annotations

import collections
import functools
import hashlib
import os
import pickle
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import MAIN
from swarm.apps.programs.forks import ForkFailed
from swarm.apps.programs.imitation.library_sites import Site, Variable, list_sites, list_source_files
from swarm.apps.programs.imitation.library_values import Address, Description, describe_variables, is_opaque
from swarm.apps.programs.imitation.library_watch import list_changed
from swarm.apps.programs.imitation.uses import read_source
from swarm.apps.programs.keys.fingerprints import list_imported
from swarm.apps.programs.loading import load
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.recorder import digest_value
from swarm.apps.programs.resuming.records import Settings
from swarm.apps.programs.resuming.runs import STARTED_NS, Runs

DIGEST_BYTES: Final = 8
LIBRARIES: Final = "swarm.apps.programs.imitation.libraries"
#: Searching this much source takes about 20 ms.
_SMALL_PROJECT_BYTES: Final = 40_000
#: More source is searched once the program has run about ten times as long as that takes.
_DELAY_S_PER_BYTE: Final = 5e-6

_deferred: Final[collections.deque[Callable[[], object]]] = collections.deque()
_deferring: Final = threading.Lock()
os.register_at_fork(after_in_child=_deferred.clear)
os.register_at_fork(after_in_child=_deferring._at_fork_reinit)  # type: ignore[attr-defined]


def record_settings(program: Globals, state: State, runs: Runs, *, has_libraries: bool) -> Settings:
    """Record and return the settings for the calls that a state has pickled so far.

    Searching a large project would slow down a short program. Unless the run is resumed, the variables of libraries
    are then recorded later, under a random digest.
    """
    sources = {module: _read_module(tuple(list_source_files(module))) for module in (MAIN, *state.search.list_loaded())}
    packages = frozenset(_list_packages(state))
    filters = list(_select_filters(program.settings["warnings"], sources.values()))
    values = {
        "a warning filter": digest_value((sys.warnoptions, filters)),
        "a log level": digest_value(_select_levels(program.logging, sources, packages)),
    }

    def record(digest: bytes = b"") -> Settings:
        described, stand_ins = _describe_libraries(program, state, sources, packages) if has_libraries else ([], {})
        complete = values | stand_ins
        digest = digest or digest_value((complete, described))[:DIGEST_BYTES]
        settings = Settings(digest, complete, pickle.dumps(described))
        if runs.settings.setdefault(digest, settings) is settings:
            runs.journal.add(settings)
        return settings

    size_bytes = sum(map(len, sources.values()))
    delay_s = size_bytes * _DELAY_S_PER_BYTE - (time.time_ns() - STARTED_NS) / 1e9
    if runs.is_resumed or not has_libraries or size_bytes <= _SMALL_PROJECT_BYTES or delay_s <= 0:
        return record()
    settings = Settings(os.urandom(DIGEST_BYTES), values, b"")
    _defer(functools.partial(record, settings.digest), delay_s)
    return settings


def _defer(step: Callable[[], object], delay_s: float) -> None:
    """Run a step later, unless the program has ended. One thread serves all of its pools."""

    def run_steps() -> None:
        time.sleep(delay_s)
        while True:
            _deferred[0]()
            with _deferring:
                _deferred.popleft()
                if not _deferred:
                    return

    with _deferring:
        _deferred.append(step)
        if len(_deferred) == 1:
            threading.Thread(target=run_steps, name="pool_settings", daemon=True).start()


def _describe_libraries(
    program: Globals, state: State, sources: Mapping[str, bytes], packages: frozenset[str]
) -> tuple[list[tuple[tuple[object, ...], Description]], dict[str, bytes]]:
    """Describe the variables that the program may have set. Also return what is compared where that fails."""
    try:
        sites = _list_sites(frozenset(sources.items()), packages, len(sys.modules))
        named = list(dict.fromkeys(variable for site in sites for variable in site.variables))
        list_unnamed = functools.partial(list_changed, sys.stdlib_module_names - packages)
        variables = named + program.run_as_inherited(list_unnamed, is_harmless=True)
        found = _describe(program, variables, sources)
        replaced = [one for site in sites for one in site.list_replaced(state.search.names) if one.address in found]
        opaque = [one for one in replaced if is_opaque(found[one.address]) and _select_used({one.module}, state)]
    except Exception:  # noqa: BLE001 -- the program's objects may raise anything
        return [], {"the program's source": digest_value(sorted(sources.items()))}
    stand_ins = {f"no comparison can show whether the setting {one}": digest_value(STARTED_NS) for one in opaque}
    return [(tuple(one), found[one.address]) for one in variables if one.address in found], stand_ins


@functools.lru_cache(maxsize=8)  # a program may create many pools
def _list_sites(sources: frozenset[tuple[str, bytes]], packages: frozenset[str], _module_count: int) -> list[Site]:
    modules = {module for module, _ in sources} - {MAIN}
    return list(list_sites(modules, lambda module: module.partition(".")[0].lstrip("_") in packages))


def find_difference(old: Settings, new: Settings, program: Globals) -> str | None:
    """Describe a setting that calls can use, and that an earlier run had with another value."""
    if names := {name for name, _ in old.values.items() ^ new.values.items()}:
        return min(names)
    before, after = _load_variables(old), _load_variables(new)
    differing = {one for one in before.keys() | after.keys() if before.get(one) != after.get(one)}
    used = _select_used({one.module for one in differing}, program.state)
    variables = sorted((one for one in differing if one.module in used), key=str)
    # The statement that named a variable may have been removed, or replaced by one that this search does not find.
    try:
        present = _describe(program, [one for one in variables if one not in after], {})
    except ForkFailed:
        return f"the setting {variables[0]}"
    changed = load(LIBRARIES).find_differing(variables, _index(before), _index(after) | present)
    return None if changed is None else f"the setting {changed}"


def _select_used(modules: set[str], state: State) -> set[str]:
    """Return those of some libraries' modules that calls can reach."""
    packages = _list_packages(state)
    distributions = [module.distribution for module in list_imported(state.search.modules) if module.distribution]
    is_used = functools.partial(load(LIBRARIES).is_used, state, distributions)
    return {module for module in modules if module.partition(".")[0] in packages or is_used(module)}


def _index(descriptions: Mapping[Variable, Description]) -> dict[Address, Description]:
    return {variable.address: description for variable, description in descriptions.items()}


def _list_packages(state: State) -> set[str]:
    """Return the packages that calls import."""
    modules = (*state.search.modules, *(module.name for module in list_imported(state.search.modules)))
    return {module.partition(".")[0] for module in modules}


def _load_variables(settings: Settings) -> dict[Variable, Description]:
    described = pickle.loads(settings.variables)  # noqa: S301 -- the user's own journal
    return {Variable(*fields): description for fields, description in described}


def _describe(
    program: Globals, variables: Sequence[Variable], sources: Mapping[str, bytes]
) -> dict[Address, Description]:
    """Return the descriptions of some variables as the own lane has them, or raise ``ForkFailed``."""
    if not variables:
        return {}
    found = program.run_as_inherited(functools.partial(describe_variables, [one.address for one in variables]))
    answer = pickle.dumps(found)
    modules = {
        os.fsencode(module): source for module, source in sorted(sources.items()) if os.fsencode(module) in answer
    }
    return {address: _conceal(description, modules) for address, description in found.items()}


def _conceal(description: Description, sources: Mapping[bytes, bytes]) -> Description:
    """Replace a value's pickle with a digest, because it may be secret. It covers the program's code in the value."""
    kind, digest, data, items = description
    code = [source for name, source in sources.items() if b"c%b\n" % name in (data or b"") or name + b":" in digest]
    if items is not None:
        items = {key: _conceal(item, sources) for key, item in items.items()}
    summary = b"".join([kind.encode(), digest, *code, *(item[2] or b"" for item in (items or {}).values())])
    return kind, digest, hashlib.sha256(summary).digest()[:DIGEST_BYTES], items


@functools.cache
def _read_module(files: tuple[str, ...]) -> bytes:
    sources = map(read_source, files)
    return b"\n".join(one if isinstance(one, bytes) else one.encode(errors="replace") for one in sources)


def _select_filters(filters: Iterable[Any], sources: Collection[bytes]) -> Iterator[object]:
    """Yield the filters whose category and patterns the program's source has. Libraries add others on import."""
    if not any(b"warnings" in source for source in sources):
        return
    text = b"\n".join(sources).replace(b"\\", b"")
    for action, message, category, module, line in filters:
        patterns = [getattr(one, "pattern", one) or "" for one in (message, module)]
        words = [*patterns, "" if category == "builtins:Warning" else category.partition(":")[2]]
        if all(word.replace("\\", "").encode(errors="replace") in text for word in words):
            yield action, category, patterns, line


def _select_levels(logging: Mapping[str, Any], sources: Mapping[str, bytes], packages: Collection[str]) -> object:
    """Return the levels of the loggers that calls can use, or that the program names. Imports configure others."""
    levels = {}
    for name, logger in logging["loggers"].items():
        package = name.partition(".")[0]
        quoted = [f"{quote}{name}{quote}".encode(errors="replace") for quote in "'\""]
        is_relevant = not name or package in packages or package == MAIN
        if is_relevant or any(one in source for one in quoted for source in sources.values()):
            levels[name] = logger["level"], logger["handler_level"]
    return logging["disable"], sorted(item for item in levels.items() if any(item[1]))
