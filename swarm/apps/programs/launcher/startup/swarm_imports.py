"""The import hook that loads this project into a program's interpreter, with its own copies of its packages.

The program may have other versions of those packages, so ours are named ``swarm._private.attrs`` and so on. Our modules
get their own ``__import__``, which redirects their import statements there. They can therefore be imported while the
program runs. This file is not imported through its package, because it is what makes that package available.
"""

import builtins
import importlib
import os
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

#: The modules that the drop-ins may import while the program runs, directly or through ``loading.load``.
LATE_MODULES = (
    "swarm._private.pathspec",
    "swarm.apps.programs.files.offer",
    "swarm.apps.programs.guest.runner",
    "swarm.apps.programs.hosts.trust",
    "swarm.apps.programs.imitation.libraries",
    "swarm.apps.programs.sending.sampler",
    "swarm.apps.programs.sending.samples",
    "swarm.apps.programs.sending.sender",
    "swarm.apps.programs.launcher.commands",
    "swarm.apps.programs.launcher.dry_run",
    "swarm.apps.programs.launcher.proxy",
    "swarm.apps.programs.launcher.replacing",
    "swarm.apps.programs.other_pools",
    "swarm.apps.functions.exceptions",
    "swarm.model",
    "swarm.apps.functions.pool.swarms",
)
_PRIVATE = "swarm._private"
#: The statements that run ``install`` in another interpreter.
_INSTALL = """import importlib.util, sys
if "swarm" not in sys.modules and "swarm._private" not in sys.modules:
    spec = importlib.util.spec_from_file_location("swarm_imports", {file!r})
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.install({runtime!r}, {directory!r})"""
_packages: set[str] = set()


def install(runtime: str, directory: str) -> None:
    """Make ``swarm`` importable from a runtime directory. ``directory`` is the one with the program's own modules."""
    _packages.update({name.partition(".")[0] for name in os.listdir(runtime)} - {"swarm"})
    private = sys.modules[_PRIVATE] = ModuleType(_PRIVATE)
    installer = _INSTALL.format(file=__file__, runtime=runtime, directory=directory)
    vars(private).update(__path__=[runtime], installer=installer)
    sys.meta_path.insert(0, _Finder(runtime))
    if shadowed := _list_shadowed(directory):
        _load_everything(directory, shadowed)
    _install_in_children()


def _install_in_children() -> None:
    spawn = importlib.import_module("multiprocessing.spawn")
    get_data = spawn.get_preparation_data

    def get_own_data(name: str) -> object:
        data = get_data(name)
        return data | {"sys_path": _SearchPath(data["sys_path"])}

    vars(spawn)["get_preparation_data"] = get_own_data


class _SearchPath(list[str]):
    """The ``sys.path`` of a new interpreter. Loading it runs ``install``, before the main module can import ``swarm``.

    ``multiprocessing`` pickles it, or puts its ``repr`` on the command line of the fork server.
    """

    def __repr__(self) -> str:
        return f"exec({sys.modules[_PRIVATE].installer!r}, {{}}) or {list(self)!r}"

    def __reduce__(self) -> tuple[object, ...]:
        return eval, (repr(self), {})


def has_module(directory: str, name: str) -> bool:
    return os.path.isfile(f"{directory}/{name}.py") or os.path.isfile(f"{directory}/{name}/__init__.py")


def _list_shadowed(directory: str) -> set[str]:
    """Return the standard modules whose names the program uses for its own, such as ``secrets``."""
    try:
        names = {name.removesuffix(".py") for name in os.listdir(directory)}
    except OSError:  # Python cannot import from it either
        return set()
    return {name for name in names & sys.stdlib_module_names if has_module(directory, name)}


def _load_everything(directory: str, shadowed: set[str]) -> None:
    """Import all that may be needed later, and then leave the names of some standard modules to the program."""
    path = sys.path.copy()
    sys.path[:] = [entry for entry in path if os.path.realpath(entry) != directory]
    own = {name for name in shadowed if _is_loaded_from(directory, name)}
    earlier = _remove_modules(own)
    standard = set(sys.modules)
    try:
        for name in LATE_MODULES:
            importlib.import_module(name)
    finally:
        sys.path[:] = path
        _remove_modules(shadowed - standard)
        sys.modules.update(earlier)


def _is_loaded_from(directory: str, name: str) -> bool:
    file = getattr(sys.modules.get(name), "__file__", None) or ""
    return file in (f"{directory}/{name}.py", f"{directory}/{name}/__init__.py")


def _remove_modules(packages: set[str]) -> dict[str, ModuleType]:
    return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in packages}


def _import(
    name: str,
    globals: Mapping[str, object] | None = None,  # noqa: A002 -- the signature of __import__
    locals: Mapping[str, object] | None = None,  # noqa: A002
    fromlist: Sequence[str] | None = (),
    level: int = 0,
) -> ModuleType:
    package = name.partition(".")[0]
    # Only a statement passes None or some names. Other callers, such as pickle, act for the program.
    is_statement = fromlist is None or len(fromlist) > 0
    if level or not is_statement or not _is_private(package, str((globals or {}).get("__name__"))):
        return builtins.__import__(name, globals, locals, fromlist or (), level)
    module = builtins.__import__(f"{_PRIVATE}.{name}", fromlist=fromlist or ())
    return module if fromlist else sys.modules[f"{_PRIVATE}.{package}"]


def _is_private(package: str, importer: str) -> bool:
    if package == "attrs" and importer.startswith(f"{_PRIVATE}.msgspec"):
        return False  # it inspects the program's classes, if both have loaded the same compiled file
    return package in _packages and importer.startswith("swarm.")


_BUILTINS = {**vars(builtins), "__import__": _import}


class _Finder:
    """The finder of this project's modules, and of its copies of other packages."""

    def __init__(self, runtime: str) -> None:
        self._runtime = runtime

    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        # cloudpickle gives its own builtins to the functions that it loads.
        if name.partition(".")[0] != "swarm" or "cloudpickle" in name:
            return None
        spec = PathFinder.find_spec(name, path or [self._runtime])
        if spec is None:
            return None
        if type(spec.loader) is SourceFileLoader:
            spec.loader = _SourceLoader(name, spec.loader.path)
        elif name == f"{_PRIVATE}.msgspec._core":
            spec.loader = _MsgspecLoader(name, str(spec.origin))
        return spec


class _SourceLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = _BUILTINS
        super().exec_module(module)


class _MsgspecLoader(ExtensionFileLoader):
    """The loader of msgspec's compiled module, which looks up ``msgspec._utils`` by that name.

    The drop-ins import it before the program starts, so no thread sees the names that it borrows.
    """

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        ours = {name: importlib.import_module(f"{_PRIVATE}.{name}") for name in ("msgspec", "msgspec._utils")}
        earlier = _remove_modules({"msgspec"})
        sys.modules.update(ours)
        try:
            return super().create_module(spec)
        finally:
            _remove_modules({"msgspec"})
            sys.modules.update(earlier)
