"""The import of the modules that ``--tasks`` names, or that hold the functions of a local pool or a bundle.

Only a child process does this.
"""

from __future__ import annotations

import builtins
import functools
import importlib
import importlib.util
import os
import sys
import traceback
import zipimport
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from swarm.apps.functions.definitions import Definition, list_definitions
from swarm.apps.functions.imports import read_main_file
from swarm.content.locations import Location
from swarm.errors import ConfigurationError

#: Set while the modules are imported, so that a ``Pool`` can detect a script without a ``__main__`` guard.
IMPORTING_VARIABLE: Final = "SWARM_IMPORTING_TASKS"
#: Python's own test suite. Nothing imports it, and many scripts have its name.
_HARMLESS_TO_HIDE: Final = "test"


def import_definitions(targets: Sequence[str]) -> dict[str, Definition]:
    """Import each module or file, and return their task functions by name.

    Raises:
        ConfigurationError: A module cannot be imported or shares its name with another, or none has a task function.
    """
    definitions: dict[str, Definition] = {}
    for target in targets:
        found = list_definitions(_import_target(target))
        if not found and target == targets[-1]:  # an earlier module may only prepare for it, as with django.setup()
            raise ConfigurationError(
                f"--tasks {target}: the module has no task functions",
                hint="put @swarm.task above any other decorators of a function at the top level of the module",
            )
        for definition in found:
            if definitions.setdefault(definition.name, definition) != definition:
                raise ConfigurationError(
                    f"--tasks {target}: two task functions are named {definition.name}", hint="rename one of them"
                )
    return definitions


def import_function(location: Location) -> Callable[..., Any]:
    """Return a function of the program that has started this process, or of its bundle.

    Raises:
        ConfigurationError: Its module cannot be imported, or does not define it.
    """
    with _importing(location.module):
        found: Any = _import_located(location.module, location.main_file, location.is_script)
    try:
        function: Callable[..., Any] = functools.reduce(getattr, location.name.split("."), found)
    except AttributeError:
        raise ConfigurationError(
            f"the pool's process did not find {location.name}() in {location.module}",
            hint='define it before the pool is first used, and outside of if __name__ == "__main__"',
        ) from None
    return function


@functools.cache
def _import_located(name: str, main_file: str | None, is_script: bool) -> ModuleType:
    if main_file is None:
        return importlib.import_module(name)
    file = str(read_main_file(main_file))
    main = sys.modules["__main__"]
    if os.path.abspath(getattr(main, "__file__", "")) == os.path.abspath(file):  # multiprocessing has provided it
        return main
    if not is_script:
        return importlib.import_module(name)
    if getattr(sys.modules.get(name), "__file__", None) == file:  # another module has imported it
        return sys.modules[name]
    return _run_script(file, "__mp_main__" if name in sys.modules else name)


def _run_script(file: str, name: str) -> ModuleType:
    """Import a file that may have any suffix, or be in a zipapp."""
    loader = SourceFileLoader(name, file) if os.path.isfile(file) else zipimport.zipimporter(os.path.dirname(file))
    module = sys.modules[name] = ModuleType(name)
    module.__file__ = file
    vars(module)["__builtins__"] = builtins  # under swarm python, exec would add this package's own
    exec(compile(loader.get_data(file), file, "exec", dont_inherit=True), vars(module))  # noqa: S102 -- the caller's own
    return module


def _import_target(target: str) -> ModuleType:
    file = Path(target).expanduser().absolute() if target.endswith(".py") else None
    if file is None and not all(target.split(".")):
        raise ConfigurationError(f"--tasks {target}: expected the name of a module, or the path of a .py file")
    if file is not None and not file.is_file():
        raise ConfigurationError(f"--tasks {target}: there is no file {file}")
    directory = os.getcwd() if file is None else str(file.parent)
    spec = None if file is None else importlib.util.spec_from_file_location(file.stem, file)
    _check_name_is_free(target, spec or PathFinder.find_spec(target.partition(".")[0], [directory]), directory)
    if directory not in sys.path[:1]:
        sys.path.insert(0, directory)
    sys.argv = [target]
    with _importing(f"--tasks {target}"):
        return importlib.import_module(target) if spec is None else _import_file(spec)


@contextmanager
def _importing(label: str) -> Iterator[None]:
    os.environ[IMPORTING_VARIABLE] = "1"
    try:
        yield
    except BaseException as exc:  # noqa: BLE001 -- a script may also call sys.exit()
        raise _explain_import_error(label, exc) from None
    finally:
        os.environ.pop(IMPORTING_VARIABLE, None)


def _import_file(spec: ModuleSpec) -> ModuleType:
    if spec.name not in sys.modules:  # an earlier module may have imported it
        assert spec.loader is not None  # noqa: S101 -- a .py file always has one
        sys.modules[spec.name] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules[spec.name])
    return sys.modules[spec.name]


def _check_name_is_free(target: str, spec: ModuleSpec | None, directory: str) -> None:
    """Reject a module in ``directory`` if a module elsewhere has its name, because only one of them can be imported."""
    if spec is None or spec.origin is None or (spec.name == _HARMLESS_TO_HIDE and spec.name not in sys.modules):
        return
    other = _find_other_origin(spec.name, directory)
    if other is not None and os.path.realpath(other) != os.path.realpath(spec.origin):
        raise ConfigurationError(
            f"--tasks {target}: {spec.origin} has the same name as the module {spec.name} ({other})",
            hint="rename or remove one of them, because Python can import only one",
        )


def _find_other_origin(name: str, directory: str) -> str | None:
    if name in sys.modules:
        return getattr(sys.modules[name], "__file__", None) or "built-in"
    if name in sys.stdlib_module_names:
        return "standard library"
    if "." in name:  # the stem of a file, which no import statement can name
        return None
    elsewhere = [entry for entry in sys.path if os.path.realpath(entry) != os.path.realpath(directory)]
    spec = PathFinder.find_spec(name, elsewhere)
    return None if spec is None else spec.origin


def _explain_import_error(label: str, error: BaseException) -> ConfigurationError:
    report = traceback.TracebackException.from_exception(error)
    importers = (__file__, importlib.__file__)
    report.stack[:] = [
        frame for frame in report.stack if frame.filename not in importers and "<frozen " not in frame.filename
    ]
    hint = "\n".join(line for line in "".join(report.format()).splitlines() if line.strip())
    if isinstance(error, ModuleNotFoundError) and not report.stack:
        hint = f"start the worker in the module's directory instead of {os.getcwd()}, or pass the path of a .py file"
    message = str(report).strip().partition("\n")[0]
    return ConfigurationError(f"{label}: the import failed with {type(error).__name__}: {message}", hint=hint)
