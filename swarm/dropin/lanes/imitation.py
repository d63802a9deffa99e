"""The comparison of a pool's own processes with those of workers. ``docs/reference/forks.md`` has the rules."""

from __future__ import annotations

import contextlib
import functools
import operator
import pkgutil
import signal
import sys
from collections.abc import Callable, Iterator
from types import FunctionType
from typing import Final

from swarm.content.dropin_format import RUNNER
from swarm.dropin.encoding.pickling import MAIN, Reduced, dumps, is_definition, pickle_alone
from swarm.dropin.guest.layers import set_global
from swarm.dropin.lanes.fingerprints import read_seeded_state
from swarm.dropin.lanes.libraries import Libraries
from swarm.dropin.lanes.names import name_function, unwrap_partial
from swarm.dropin.lanes.places import OtherMachines
from swarm.dropin.lanes.pool import PoolSettings
from swarm.dropin.notices import NOTICES, wrap_notice
from swarm.dropin.pickles.effects import Effects
from swarm.dropin.pickles.globals import Globals
from swarm.dropin.pickles.library_sites import list_module_uses
from swarm.dropin.pickles.restrictions import NeedsThisMachine
from swarm.dropin.pickles.sources import find_edited
from swarm.dropin.pickles.state import Global, Layer, State
from swarm.dropin.pickles.uses import Action, get_namespace
from swarm.dropin.placement import Placement
from swarm.errors import SwarmError
from swarm.formatting.paths import show_path
from swarm.privacy.source import describe_function

__all__: list[str] = []

Step = tuple[Callable[..., object], tuple[object, ...]]


class Imitation:
    """The state that workers need beside the globals. If they cannot have it, calls stay here, or get a warning.

    Args:
        state: The state whose layers are sent.
    """

    def __init__(self, pool: PoolSettings, place: OtherMachines, program: Globals, state: State) -> None:
        self._pool: Final = pool
        self._place: Final = place
        self._program: Final = program
        self._state: Final = state
        context = pool.processes.context
        self._start_method: Final = "loky" if context is None else context.get_start_method()
        initializer = unwrap_partial(pool.processes.initializer)
        self._initializer: Final = initializer
        name = f"{getattr(initializer, '__module__', '')}.{getattr(initializer, '__qualname__', '')}"
        # A method would form a cycle, which would keep the program's objects from being finalised.
        self._refuse: Final = functools.partial(_refuse, pool.placement)
        self._libraries: Final = Libraries(program, place, name, self._refuse)
        self._compared: Final[set[Global | None]] = set()
        #: The effects of the functions that have been called, in order, each with its name.
        self._effects: Final[dict[object, tuple[str, Effects]]] = {}
        self._functions: Final[set[int]] = set()
        self._has_handlers = False

    def pickle_start(self) -> bytes:
        """Return the step that tells a worker whose rules to follow. One of 0.4.0 ignores it."""
        keeps_globals = self._start_method == "loky" and self._initializer is not None
        method = "spawn" if keeps_globals else self._start_method
        return pickle_alone(set_global, (RUNNER.module, "start_method", method))

    def check_calls(self) -> None:
        """Check the globals that have been pickled, and the functions that have been called.

        Raises:
            NeedsThisMachine: Workers would give other results.
        """
        if sys.flags.bytes_warning or sys.flags.dev_mode:
            self._refuse(f"an option of Python that workers lack ({'-X dev' if sys.flags.dev_mode else '-b'})")
        keys = [key for key in (None, *self._state.values) if key not in self._compared]
        self._compared.update(keys)
        if difference := self._program.find_change(self._state, keys):
            self._refuse(difference)
        if self._start_method != "loky":
            with self._refuse_on_error():
                self._check_effects()

    def take_layers(self) -> Iterator[Layer]:
        """Yield the layers that must follow the globals. The bundle must have the modules of those.

        Raises:
            NeedsThisMachine: Workers would give other results.
        """
        if self._start_method == "fork":
            if file := find_edited(self._place.project):
                self._refuse(f"a module that has been edited since its import ({show_path(file)})")
            steps = [*self._list_handlers(), *self._list_cells()]
            yield from filter(None, [self._state.take_layer()])
            for function, args in steps:
                yield Layer(self._state.pickle_step(function, *args), [], [])
        if self._start_method == "fork" or self._program.script is not None:
            with self._refuse_on_error():
                yield from filter(None, [self._libraries.take_layer(self._state)])

    @contextlib.contextmanager
    def _refuse_on_error(self) -> Iterator[None]:
        """Keep an unusual program from failing only because its source cannot be analysed."""
        try:
            yield
        except (NeedsThisMachine, SwarmError):
            raise
        except Exception as exc:  # noqa: BLE001 -- the program's objects may raise anything
            self._refuse(f"code that cannot be checked ({type(exc).__name__})")

    def _check_effects(self) -> None:
        initializer = Effects(self._initializer)
        earlier = set(self._effects)
        for key, function in list(self._program.state.called.items()):
            if key in earlier:
                continue
            name = name_function(function)
            effects = Effects(function)
            unseeded = [] if effects.has_seed or initializer.has_seed else sorted(effects.draws & self._list_seeded())
            if self._pool.processes.max_workers == 1:
                kept = [*map(str, sorted(effects.assigned | effects.changed)), *unseeded]
                if initializer.has_seed and not effects.has_seed:
                    kept.append("a random generator")
                if kept:
                    self._refuse(f"one process, which keeps state between calls ({kept[0]})")
            else:
                self._check_reads(name, effects, earlier)
                for module in unseeded:
                    _warn(f"{name}() draws from {module}, whose seed workers do not get.", "Give each call a seed.")
            self._effects[key] = name, effects
        if self._effects.keys() != earlier:
            self._check_main_block(initializer)

    def _check_main_block(self, initializer: Effects) -> None:
        """Check for a global that the main block has had another module change. New interpreters skip that block."""
        script = self._program.script
        if script is None:
            return
        changed: set[Global] = set()
        for use in list_module_uses(MAIN):
            if use.action is Action.CALL and not use.function and script.is_guarded(use.line):
                module, path = use.locate(get_namespace(MAIN))
                effects = Effects(get_namespace(module).get(path[0]) if path else None)
                changed |= effects.assigned | effects.changed
        for effects in (initializer, *(one for _, one in self._effects.values())):  # each process repeats these
            changed -= effects.assigned | effects.changed
        for key in sorted(changed & self._state.values.keys()):
            if key.module != MAIN and not is_definition(self._state.values[key]):
                self._refuse(f"a global that new interpreters may have with another value ({key})")

    def _check_reads(self, name: str, effects: Effects, sent: set[object]) -> None:
        """Check for a global that another function's calls have assigned. Workers have other processes than those."""
        for key, (assigner, other) in self._effects.items():
            if names := other.assigned & effects.read - effects.assigned:
                is_late = self._pool.placement is Placement.BOTH
                if key in sent or not is_late:
                    _warn(
                        f"{name}() reads {min(names)}, which only the processes that have run {assigner}() have set.",
                        "Set it in the pool's initializer.",
                    )
                if is_late:
                    self._refuse(f"a global that earlier calls have assigned ({min(names)})")

    def _list_seeded(self) -> set[str]:
        """Return the modules whose global generators the own processes would start with a seed."""
        script = self._program.script
        if script is None:  # a fork reseeds random, but not NumPy
            return {"numpy.random"} if self._start_method == "fork" and read_seeded_state() else set()
        seeded = set()
        for use in list_module_uses(MAIN):
            if (
                use.action is Action.CALL
                and use.path[-1] == "seed"
                and not (use.function or script.is_guarded(use.line))
            ):
                module, path = use.locate(get_namespace(MAIN))
                seeded.add(module if path == ("seed",) else "")
        return seeded

    def _list_handlers(self) -> Iterator[Step]:
        """Yield the steps that install the handlers of timers, once calls can start one."""
        if self._has_handlers or self._state.names.isdisjoint(("alarm", "setitimer")):
            return
        self._has_handlers = True
        for number, handler in self._program.handlers.items():
            if self._has_only_code(handler):
                self._state.pickle_part(handler)
                yield signal.signal, (int(number), handler)
            else:
                self._refuse(f"a signal handler that cannot be sent ({number.name})")

    def _has_only_code(self, handler: object) -> bool:
        """Return whether a handler can be sent without any further data, which could be secret."""
        if type(handler) is not FunctionType or handler.__closure__:
            return False
        has_new_globals = not Effects(handler).read <= self._state.values.keys()
        return not (has_new_globals or self._place.has_secret(describe_function(handler)))

    def _list_cells(self) -> Iterator[Step]:
        """Yield the steps that give a module's decorated functions the globals that they hold.

        A worker replaces a global, but the function that its import has created would keep the original.
        """
        functions = [one for one in self._state.list_scanned() if one.__closure__ and id(one) not in self._functions]
        self._functions.update(map(id, functions))
        for function in functions:
            if (path := _find_path(function)) is None:
                continue
            closure = Reduced(pkgutil.resolve_name, (f"{path}.__closure__",))
            for index, cell in enumerate(function.__closure__ or ()):
                with contextlib.suppress(ValueError):  # it is empty
                    if self._add_held(cell.cell_contents):
                        yield (
                            setattr,
                            (Reduced(operator.getitem, (closure, index)), "cell_contents", cell.cell_contents),
                        )

    def _add_held(self, value: object) -> bool:
        """Return whether an object in a closure is a global that workers get."""
        if (key := self._state.find_global(value)) is None:
            return False
        try:
            data = dumps(value)
        except Exception:  # noqa: BLE001 -- workers have it as after an import
            return False
        if key not in self._state.values and self._place.has_secret(data):
            self._refuse(f"a global that may be secret ({key})")
            return False
        self._state.add_global(*key)
        return True


def _find_path(function: FunctionType) -> str | None:
    """Return the name by which a worker finds a function of an imported module, also within other decorators."""
    path = f"{function.__module__}:{function.__qualname__}"
    with contextlib.suppress(AttributeError, ImportError, ValueError):
        while function.__module__ != MAIN and pkgutil.resolve_name(path) is not function:
            path += ".__wrapped__"
        return None if function.__module__ == MAIN else path
    return None


def _refuse(placement: Placement, difference: str) -> None:
    if placement.falls_back:
        raise NeedsThisMachine(difference)
    _warn(f"the pool uses {difference}.")


def _warn(difference: str, remedy: str = "") -> None:
    NOTICES.add(f"{wrap_notice(f'Results may differ: {difference}')}\n{remedy}".rstrip())
