"""The pickles and digests of single globals, as a snapshot of the program has them."""

from __future__ import annotations

import contextlib
import copy
import functools
import gc
import os
import pkgutil
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final, cast

from swarm.apps.functions import library_options
from swarm.apps.functions.privacy.source import describe_strings
from swarm.apps.functions.privacy.variables import list_words
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.pickling import (
    MAIN,
    is_harmless,
)
from swarm.apps.programs.forks import DIGEST_LIMITS, SENDING_LIMITS, Fork, ForkFailed, Limits
from swarm.apps.programs.pickles.bulk import BulkPickler
from swarm.apps.programs.pickles.digests import Describer, digest_inherited, digest_stable
from swarm.apps.programs.pickles.restrictions import check_portable
from swarm.apps.programs.pickles.search import Search, SecretGuard, is_data
from swarm.apps.programs.pickles.sharing import Sharing
from swarm.apps.programs.pickles.snapshot import INITIALIZER, Form, Global, Snapshot
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.content.recent_types import LAZY_IMPORTS
from swarm.content.scalars import SCALAR_TYPES
from swarm.errors import ConfigurationError

#: Beyond this, the pickle of a class or a function has data rather than code.
_MAX_DEFINITION_BYTES: Final = 1_000_000
#: In journals, the fingerprint of any other inherited global has two digests: the present one and the forks'.
CONSTANT_TYPES: Final = SCALAR_TYPES | {bytes, BuiltinFunctionType, FunctionType, ModuleType, *LAZY_IMPORTS}

Step = tuple[Callable[..., object], tuple[object, ...]]

#: The globals whose digest has ended a fork, with their values' IDs. Each pool would otherwise wait for that again.
_undigestible: Final[set[tuple[Global, int]]] = set()


class State:
    """The globals of the program's own modules, as they are bound when this is created.

    Args:
        guard: Checks each pickle before it is sent.
        has_options: Processes also get the options of libraries. Otherwise, they are loky's.
        origin: An earlier state, whose bindings this one gets instead of the present ones. See ``Search.follow``.
        copies_definitions: See ``Search``.
        uses_keeper: Layers come from the snapshot's keeper, if it has one.
        is_late: Its calls have started on the own lane, and have their keys from there.

    Attributes:
        search: Finds the globals that calls use.
        fingerprints: The digest of each of their values, by its description.
        sharing: The objects that those values have in common.
        changed: The globals that a new fork would have with another value than the first ones, if the pool makes any.
        unforkable: Those that a fork has failed to pickle.
        pickling_s: The CPU time that pickling the globals has taken.
        size_bytes: The size of the pickles that have been digested.
        line: The line of the main module that was running.
    """

    def __init__(
        self,
        guard: SecretGuard | None = None,
        *,
        has_options: bool = True,
        origin: State | None = None,
        copies_definitions: bool = False,
        uses_keeper: bool = False,
        is_late: bool = False,
    ) -> None:
        self.snapshot: Final[Snapshot] = (
            Snapshot(is_main_pickled=not has_options) if origin is None else origin.snapshot
        )
        self.search: Final = Search(self.snapshot, guard, copies_definitions=copies_definitions)
        self.fingerprints: Final[dict[str, bytes]] = {}
        self.sharing: Final = Sharing(self.snapshot)
        self.changed: Final[list[Global]] = []
        self.unforkable: Final[set[Global]] = set()
        self.pickling_s = 0.0
        self.size_bytes = 0
        self.line: Final[int] = _find_main_line() if origin is None else origin.line
        self.uses_keeper: Final = uses_keeper and self.snapshot.keeper is not None
        self.is_late: Final = is_late
        self._guard: Final = guard
        self._gives_keys: Final = origin is None or (guard is not None and not is_late)
        #: The globals that have no digest or no pickle.
        self._failed: Final[set[Global]] = set()
        #: The keeper's branch for the present search. A branch exits when it is dropped.
        self._search_branch: Fork | None = None
        self._all_options: dict[str, Any]
        if origin is None:
            self._all_options = library_options.read_options() if has_options else {}
        else:
            self._all_options = origin._all_options
        self._options: Final = dict(self._all_options)

    def pickle_initializer(self) -> bytes:
        """Return the part that calls the initializer. The errors of the pickler pass through."""
        data = self._read_for_workers(INITIALIZER, self.snapshot.initializer, _pickle_initializer)
        self._search_branch = None
        return data

    def preview(self, key: Global, value: object) -> bytes | None:
        """Return a global's pickle, if it has one, without adding what it uses."""
        state = State(origin=self, uses_keeper=True, is_late=self.is_late)
        try:
            return state._read_for_workers(key, value, _describe)
        except NeedsThisMachine:
            raise
        except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
            return None

    def try_pickling(self, key: Global, value: object) -> bool:
        """Pickle a global by itself, to check it and to find what it uses."""
        if any(base.__name__ == "CDLL" for base in type(value).__mro__):  # its pickle cannot be loaded
            return False
        try:
            data = self._read_for_workers(key, value, _describe)
        except NeedsThisMachine as exc:
            raise NeedsThisMachine(exc.obstacle._replace(cause=f"{exc} ({key})")) from None
        except ConfigurationError:  # it has a secret
            raise
        except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
            return False
        self.check(data, f"the global {key}")
        self.check(describe_strings({key.name: value}), f"the global {key}")
        if not is_data(value):  # a class's fields and a function's defaults are not in any code object
            self.search.words.update(list_words(data[:_MAX_DEFINITION_BYTES].decode("ascii", "replace")))
        self.add_fingerprint(_describe_global(key, value), data)
        return True

    def digest_globals(self) -> None:
        """Update ``fingerprints`` for a fork, which needs no layers. A value without a digest gets a random one."""
        if self.snapshot.initializer is not None and INITIALIZER.name not in self.fingerprints:
            self.fingerprints[INITIALIZER.name] = self._digest(INITIALIZER, self.snapshot.initializer)
        for key, value in self.search.take_pending([]):
            self.fingerprints[_describe_global(key, value)] = self._digest(key, value)
        self.end_search()
        list(self.take_options())

    def check(self, data: bytes, subject: str) -> None:
        if self._guard is not None:
            self._guard.check(data, subject)

    def add_fingerprint(self, description: str, data: bytes) -> None:
        self.fingerprints[description] = digest_stable(data)

    def take_options(self) -> Iterator[Step]:
        """Yield a step for each library when calls first use it, so that it cannot undo an initializer's work."""
        for library in library_options.list_used(self._options, self.search.modules):
            self.add_fingerprint(f"an option of {library}", ascii(self._options[library]).encode())
            yield library_options.apply_options, (library, self._options.pop(library))

    def end_search(self, failures: Iterable[Global] = ()) -> None:
        """Update ``sharing`` once all pending globals have been read."""
        self._failed.update(failures)
        if self._gives_keys:
            values = {INITIALIZER: self.snapshot.initializer, **self.search.values}
            self.sharing.update({key: values[key] for key in values.keys() - self._failed}, self._search_branch)
        self._search_branch = None

    def _digest(self, key: Global, value: object) -> bytes:
        snapshot = self.snapshot
        try:
            if (key, id(value)) not in _undigestible and (
                digest := self._read(key, value, digest_inherited, DIGEST_LIMITS)
            ):
                self.size_bytes += digest.size_bytes
                present = digest
                if snapshot.is_reforked:
                    present = snapshot.read_present(key, value, digest_inherited, DIGEST_LIMITS).result
                if present != digest:
                    self.changed.append(key)
                if snapshot.is_inherited and _may_change(key, value) and snapshot.is_kept(key):
                    return bytes(present.value + digest.value)
                return bytes(digest.value)
        except ForkFailed:
            if not is_harmless(value, snapshot.list_known(key), check_portable):  # otherwise, the keeper has ended
                _undigestible.add((key, id(value)))
            self._search_branch = None
        except Exception:  # noqa: BLE001, S110 -- the program's objects may raise anything
            pass
        self._failed.add(key)
        return os.urandom(16)

    def _read(self, key: Global, value: object, form: Form, limits: Limits) -> Any:
        """Pickle a global outside of this process, and note what it uses."""
        reading = self.snapshot.read(key, value, form, limits, self._get_search_branch)
        self.pickling_s += reading.took_s
        self.search.class_setups.update(reading.class_setups)
        for module, is_referenced in reading.modules.items():
            self.search.add_module(module)
            if is_referenced:
                self.search.inspect(ModuleType(module))
        for definition in self.snapshot.find_definitions(reading, value):
            self.search.inspect(definition)
        if isinstance(reading.result, Exception):
            raise copy.copy(reading.result)  # the original would form a cycle with this frame
        return reading.result

    def _get_search_branch(self) -> Fork:
        self._search_branch = self._search_branch or self.snapshot.keep().branch()
        return self._search_branch

    def _read_for_workers(self, key: Global, value: object, form: Form) -> bytes:
        if self.is_late and (key, id(value)) in _undigestible:
            raise NeedsThisMachine(reasons.FAILED_PICKLING)
        if self.uses_keeper:
            with contextlib.suppress(ForkFailed):
                return cast(bytes, self._read(key, value, form, SENDING_LIMITS))
            self._search_branch = None
            if self.is_late:
                raise NeedsThisMachine(reasons.FAILED_PICKLING)
            self.unforkable.add(key)  # some libraries hang in a fork, so the own lane could not run their calls
        return cast(bytes, form(value, self.snapshot.list_known(key), self.search.inspect))


def _describe(value: object, known: Mapping[str, object], inspect: Callable[[Any], None]) -> bytes:
    return Describer(known, inspect).dumps(value)


def _pickle_initializer(value: Any, known: Mapping[str, object], inspect: Callable[[Any], None]) -> bytes:
    function, args = value
    return BulkPickler(known, inspect).dumps((functools.partial(function, *args), None))


def _may_change(key: Global, value: object) -> bool:
    if "." in key.name:
        with contextlib.suppress(AttributeError):
            return pkgutil.resolve_name(":".join(key)) is not None
        return False
    return type(value) not in CONSTANT_TYPES


def _describe_global(key: Global, value: object) -> str:
    return f"the global {key}" if is_data(value) else f"the code of {key}"


def _find_main_line() -> int:
    """Return the line of the main module that is running."""
    # A variable with this frame would form a cycle, which would keep the pool and its processes alive.
    collects_garbage = gc.isenabled()
    gc.disable()  # Python 3.11 can deadlock if it collects garbage during the next call
    stack = traceback.walk_stack(sys._current_frames().get(threading.main_thread().ident or 0))
    if collects_garbage:
        gc.enable()
    lines = [line for one, line in stack if one.f_globals is vars(sys.modules[MAIN])]
    return lines[-1] if lines else 0
