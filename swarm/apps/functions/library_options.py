"""The options of common libraries that change results, and that a fork would inherit."""

from __future__ import annotations

import contextlib
import decimal
import importlib
import sys
import warnings
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

from swarm.content.dropin_format import pin

#: With these actions, NumPy passes an error to the program's handler.
_HANDLED: Final = ("call", "log")
#: These options change only what is displayed, what is warned of, or how fast a result is computed.
_HARMLESS: Final = (
    *("display", "print_changed_only", "styler.", "mode.chained_assignment", "mode.performance_warnings"),
    *("compute.", "mode.max_threads", "pairwise_dist_chunk_size", "working_memory"),
)
_MPMATH_BITS: Final = 53
#: ``decimal.DefaultContext`` can be changed too.
_DECIMAL_DEFAULTS: Final = {
    "prec": 28,
    "rounding": decimal.ROUND_HALF_EVEN,
    "Emin": -999_999,
    "Emax": 999_999,
    "capitals": 1,
    "clamp": 0,
    "traps": ["DivisionByZero", "InvalidOperation", "Overflow"],
}


class _Library(NamedTuple):
    read: Callable[[Any], Any]
    write: Callable[[Any, Any], object]
    #: Gets the library, and returns the options that do not have their defaults.
    list_changed: Callable[[Any], Mapping[str, object]]
    #: The packages through which a call can use it without naming it.
    users: tuple[str, ...] = ()


def _keep_plain(options: Mapping[str, object]) -> dict[str, object]:
    return {name: value for name, value in options.items() if type(value) in (bool, int, float, str, type(None))}


def _read_numpy(numpy: Any) -> object:
    errors = {name: action for name, action in numpy.geterr().items() if action not in _HANDLED}
    return errors, _keep_plain(numpy.get_printoptions())


def _write_numpy(numpy: Any, options: Any) -> None:
    errors, printing = options
    numpy.seterr(**errors)
    numpy.set_printoptions(**printing)


def _read_pandas(pandas: Any) -> object:
    return _keep_plain(_list_changed(pandas))


def _list_changed(pandas: Any) -> dict[str, object]:
    """Return the changed options. The public functions would warn of each deprecated one."""
    config = pandas._config.config
    changed = {}
    for name, option in config._registered_options.items():
        group, key = config._get_root(name)
        if group[key] != option.defval and name != "plotting.backend":  # setting that imports a package
            changed[name] = group[key]
    return changed


def _write_pandas(pandas: Any, options: Mapping[str, object]) -> None:
    for name, value in options.items():
        pandas.set_option(name, value)


def _list_raising(numpy: Any) -> dict[str, object]:
    return {name: action for name, action in numpy.geterr().items() if action == "raise"}


def _subtract(options: Mapping[str, object], defaults: Mapping[str, object]) -> dict[str, object]:
    return {name: value for name, value in options.items() if value != defaults.get(name)}


_LIBRARIES: Final = {
    "mpmath": _Library(
        lambda mpmath: mpmath.mp.prec,
        lambda mpmath, bits: setattr(mpmath.mp, "prec", bits),
        lambda mpmath: _subtract({"prec": mpmath.mp.prec}, {"prec": _MPMATH_BITS}),
    ),
    "numpy": _Library(_read_numpy, _write_numpy, _list_raising, users=("pandas", "scipy", "sklearn")),
    "pandas": _Library(_read_pandas, _write_pandas, _list_changed),
    "sklearn": _Library(
        lambda sklearn: sklearn.get_config(),
        lambda sklearn, options: sklearn.set_config(**options),
        lambda sklearn: _subtract(sklearn.get_config(), sklearn._config._global_config),
    ),
}
#: The keys that ``list_changed_options`` can return.
LIBRARY_NAMES: Final = frozenset({"decimal", *_LIBRARIES})


def list_changed_options() -> dict[str, dict[str, object]]:
    """Return the options that this thread has changed and that can change a value, by library and name."""
    context = decimal.getcontext()
    values = {name: getattr(context, name) for name in _DECIMAL_DEFAULTS}
    values["traps"] = sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)
    found = {"decimal": _subtract(values, _DECIMAL_DEFAULTS)}
    for name, library in _LIBRARIES.items():
        with contextlib.suppress(AttributeError, KeyError):  # it has not been imported, or is an unknown version
            changed = library.list_changed(sys.modules[name])
            found[name] = {option: value for option, value in changed.items() if not option.startswith(_HARMLESS)}
    return found


def read_options() -> dict[str, object]:
    """Return the options of each library that has been imported."""
    options = {}
    for name, library in _LIBRARIES.items():
        if sys.modules.get(name) is not None:
            try:
                options[name] = library.read(sys.modules[name])
            except AttributeError:  # an unknown version
                warnings.warn(f"the options of {name} cannot be read, so workers use its defaults", stacklevel=1)
    return options


def read_functions() -> dict[str, Any]:
    """Return the options that are functions, by their library and name. They are sent only if they have no data."""
    found: dict[str, Any] = {}
    with contextlib.suppress(AttributeError, KeyError):  # it has not been imported, or is an unknown version
        numpy = sys.modules["numpy"]
        printing = numpy.get_printoptions()
        found["numpy"] = {name: printing[name] for name in ("formatter", "override_repr") if printing.get(name)}
        if numpy.geterrcall() is not None:
            handled = {name: action for name, action in numpy.geterr().items() if action in _HANDLED}
            found["numpy"]["errors"] = handled, numpy.geterrcall()
    with contextlib.suppress(AttributeError, KeyError):
        changed = _list_changed(sys.modules["pandas"])
        found["pandas"] = {name: value for name, value in changed.items() if callable(value)}
    return {library: options for library, options in found.items() if options}


def list_function_steps(library: str, options: Mapping[str, Any]) -> Iterator[tuple[Any, tuple[object, ...]]]:
    """Yield the steps that set what ``read_functions`` has returned for a library."""
    if library != "numpy":
        yield apply_options, (library, options)
        return
    printing = dict(options)
    errors, handler = printing.pop("errors", ({}, None))
    yield apply_options, (library, (errors, printing))
    if handler is not None:
        yield sys.modules["numpy"].seterrcall, (handler,)


def list_used(libraries: Collection[str], modules: Collection[str]) -> list[str]:
    packages = {module.partition(".")[0] for module in modules}
    return [name for name in libraries if not packages.isdisjoint((name, *_LIBRARIES[name].users))]


@pin
def apply_options(name: str, options: object) -> None:
    _LIBRARIES[name].write(importlib.import_module(name), options)
