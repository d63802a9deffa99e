"""The options of common libraries that change results, and that a fork would inherit."""

from __future__ import annotations

import importlib
import sys
import warnings
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple

from swarm.content.dropin_format import pin

__all__: list[str] = []


class _Library(NamedTuple):
    read: Callable[[Any], Any]
    write: Callable[[Any, Any], object]
    #: The packages through which a call can use it without naming it.
    users: tuple[str, ...] = ()


def _keep_plain(options: Mapping[str, object]) -> dict[str, object]:
    return {name: value for name, value in options.items() if type(value) in (bool, int, float, str, type(None))}


def _read_numpy(numpy: Any) -> object:
    errors = {name: action for name, action in numpy.geterr().items() if action not in ("call", "log")}
    return errors, _keep_plain(numpy.get_printoptions())


def _write_numpy(numpy: Any, options: Any) -> None:
    errors, printing = options
    numpy.seterr(**errors)
    numpy.set_printoptions(**printing)


def _read_pandas(pandas: Any) -> object:
    """Return the changed options. The public functions would warn of each deprecated one."""
    config = pandas._config.config
    changed = {}
    for name, option in config._registered_options.items():
        group, key = config._get_root(name)
        if group[key] != option.defval and name != "plotting.backend":  # setting that imports a package
            changed[name] = group[key]
    return _keep_plain(changed)


def _write_pandas(pandas: Any, options: Mapping[str, object]) -> None:
    for name, value in options.items():
        pandas.set_option(name, value)


_LIBRARIES: Final = {
    "mpmath": _Library(lambda mpmath: mpmath.mp.prec, lambda mpmath, bits: setattr(mpmath.mp, "prec", bits)),
    "numpy": _Library(_read_numpy, _write_numpy, users=("pandas", "scipy", "sklearn")),
    "pandas": _Library(_read_pandas, _write_pandas),
    "sklearn": _Library(lambda sklearn: sklearn.get_config(), lambda sklearn, options: sklearn.set_config(**options)),
}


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


def list_used(libraries: Collection[str], modules: Collection[str]) -> list[str]:
    packages = {module.partition(".")[0] for module in modules}
    return [name for name in libraries if not packages.isdisjoint((name, *_LIBRARIES[name].users))]


@pin
def apply_options(name: str, options: object) -> None:
    _LIBRARIES[name].write(importlib.import_module(name), options)
