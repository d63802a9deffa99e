"""The digests of everything that a function's calls depend on, apart from their arguments and files."""

from __future__ import annotations

import functools
import os
import pickle
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from swarm.apps.functions.imports import Module, list_modules
from swarm.apps.functions.source import ARGUMENT_READERS
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.recorder import digest_value
from swarm.apps.programs.resuming.records import identify
from swarm.apps.programs.resuming.runs import STARTED_NS
from swarm.content.locations import Location
from swarm.system.text.paths import show_path
from swarm.system.text.terminal import escape_line

#: With these, code can reach modules that no import statement names.
_MODULE_LOOKUPS: Final = frozenset({"import_module", "__import__", "modules"})
#: The keys in stored journals have these. ``swarm.apps.programs.imitation.settings`` compares the others.
_SETTINGS: Final = {
    "zone": "the time zone",
    "decimal": "the context of decimal",
    "recursion_limit": "the recursion limit",
    "int_digits": "the limit on an integer's digits",
}


def list_dependencies(
    state: State,
    pool: PoolSettings,
    settings: Mapping[str, Any],
    *,
    choice: tuple[object, ...],
    variables: Mapping[str, str],
    is_fork: bool,
    code: Iterable[Path] = (),
) -> dict[str, bytes]:
    """Return the digests for some calls, by description.

    Args:
        state: It has pickled the calls.
        pool: Their pool.
        settings: Those of the program's process.
        choice: Describes the lane where the calls start, and the options that select its workers.
        variables: The environment variables that count.
        is_fork: The processes are forks of the program.
        code: The files that calls could import, beside those that they name.
    """
    values: dict[str, object] = {
        "Python": sys.version,
        "the hash seed": pool.recorder.runs.hash_seed,
        "the working directory": pool.layout.directory,
        "the list of shared paths": pool.layout.shared,
        "the choice of workers": choice,
    }
    values |= {description: settings[name] for name, description in _SETTINGS.items()}
    if "optimize" in settings:
        values["the option -O"] = settings["optimize"]
    values |= {f"the variable {name}": value for name, value in variables.items()}
    if not ARGUMENT_READERS.isdisjoint(state.search.names):
        values["the command line"] = sys.argv
    if is_fork:
        values["the seed of NumPy"] = read_seeded_state()
    if state.sharing.digest and pool.recorder.runs.has_new_keys:
        values["the set of objects that the globals share"] = state.sharing.digest
    modules = frozenset(state.search.modules)
    if not _MODULE_LOOKUPS.isdisjoint(state.search.names):
        modules = modules.union(state.search.list_loaded())
    files = set(code)
    for module in list_imported(modules):
        if module.distribution is None:
            files.add(module.file)
        else:
            values[f"the package {module.distribution.name}"] = module.distribution.version
    values |= {escape_line(show_path(file)): _digest_file(file) for file in files}
    return {name: digest_value(value) for name, value in values.items()} | state.fingerprints


def list_imported(names: Iterable[str]) -> list[Module]:
    """Return some modules, and all that the program's own modules among them import."""
    return _list_modules(frozenset(names))


@functools.cache
def _list_modules(names: frozenset[str]) -> list[Module]:
    return list(list_modules(Location(name, "") for name in names).values())


def _digest_file(file: Path) -> bytes:
    """Return a module's digest. If the file was edited during this run, nobody knows which version was imported."""
    stored = next(filter(Path.exists, (file, *file.parents)))  # it may be in an archive
    identity = identify(os.fsencode(stored), 0)
    return identity.digest if identity.digest and identity.changed_ns < STARTED_NS else os.urandom(16)


def read_seeded_state() -> object:
    """Return the state of NumPy's global generator if the program has seeded that. A fork inherits it."""
    generator = getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None)
    if generator is None or getattr(generator._bit_generator, "_seed_seq", None) is not None:
        return None
    return pickle.dumps(generator.get_state(legacy=False))
