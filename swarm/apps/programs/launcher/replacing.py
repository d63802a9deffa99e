"""The replacement of the standard pools in the program's process."""

from __future__ import annotations

import atexit
import concurrent.futures
import contextlib
import functools
import inspect
import json
import logging
import multiprocessing.pool
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from importlib.machinery import BuiltinImporter, ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, Final, cast

from swarm.apps.functions.pool.log import POOL_LOG, LineHandler
from swarm.apps.functions.pool.processes import BROKER, close_in_process
from swarm.apps.programs.counts import OWN_WORK, POOLS, WORK
from swarm.apps.programs.demand import DEMAND
from swarm.apps.programs.executor import ProcessPoolExecutor
from swarm.apps.programs.guest.layers import is_child
from swarm.apps.programs.hosts.client import HUBS, STARTING_WAIT_S, HostReport, Hub, Installation
from swarm.apps.programs.hosts.places import resolve_places
from swarm.apps.programs.launcher.errors import SetupErrorHook
from swarm.apps.programs.launcher.summary import JobTotals, describe_run
from swarm.apps.programs.launcher.unreached import STARTS, watch_kernels, watch_processes, watch_starts
from swarm.apps.programs.loading import Reference, load
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.options import DEFAULTS
from swarm.apps.programs.placement import LAUNCH, needs_standard_pool
from swarm.apps.programs.process_pool import Pool
from swarm.apps.programs.verdict import RunSummary
from swarm.errors import ConfigurationError
from swarm.system.text.paths import show_path
from swarm.system.text.terminal import escape_text, wrap_notice

_STDERR: Final = 2
#: A program that ends sooner asks its hub only briefly, because that may still be starting.
_HUB_START_S: Final = 2.0
_BRIEF_WAIT_S: Final = 0.02
_NO_POOL: Final = "Nothing ran on workers, because the program used no pool of processes."
#: The proxy for the broker, once something has needed that.
_brokers: Final[list[Any]] = []


def replace_pools(launch: Mapping[str, Any], variables: Mapping[str, str]) -> None:
    """Send the calls of all pools to the swarm.

    Args:
        launch: What ``swarm python`` has passed.
        variables: The environment variables that have loaded this module.
    """
    if "SWARM_LAUNCH_CHILD" in os.environ:  # a process of the local swarm needs only the modules
        return
    if "address" not in launch:
        load("swarm.apps.programs.launcher.dry_run").list_and_exit(launch["options"])
    LAUNCH.is_local = launch["is_local"]
    LAUNCH.variables.update(variables, SWARM_LAUNCH_CHILD="1")
    LAUNCH.installation = Installation(*launch["installation"])
    DEFAULTS.update(launch["options"])
    if "hub" in launch:
        HUBS[resolve_places(DEFAULTS["on"]), tuple(DEFAULTS["grant"])] = Hub(launch["hub"])
    BROKER.append(functools.partial(_open_broker, launch["address"]))
    _replace_class(concurrent.futures.ProcessPoolExecutor, ProcessPoolExecutor)
    _replace_class(multiprocessing.pool.Pool, Pool)
    replace_loky = Reference("swarm.apps.programs.other_pools", "replace_loky")
    adapters: dict[str, Callable[[ModuleType], None]] = {
        "joblib": _replace_joblib,
        "joblib.externals.loky.process_executor": replace_loky,
        "jupyter_client.launcher": watch_kernels,
        "loky.process_executor": replace_loky,
        "multiprocess.pool": Reference("swarm.apps.programs.other_pools", "replace_multiprocess"),
        "multiprocess.process": watch_processes,
    }
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _LibraryFinder(adapters))  # it must follow our import watcher
    watch_starts()
    _follow_restarts(launch, variables)
    _detach_logger(POOL_LOG)
    has_file = sys.argv[0] not in ("-c", "-", "")
    atexit.register(close_in_process, os.getpid(), lambda: _finish(launch, has_file=has_file))
    missing = [path for path in DEFAULTS["read"] if not os.path.exists(path)]
    atexit.register(close_in_process, os.getpid(), lambda: _report_missing(missing))


def shorten_setup_errors(launch: Mapping[str, Any]) -> None:
    sys.excepthook = SetupErrorHook(**launch["login"])


def _open_broker(address: str) -> Any:
    if not _brokers:
        _brokers.append(load("swarm.apps.programs.launcher.proxy").Proxy(address, 0))
    return _brokers[0]


def _report_missing(paths: Sequence[str]) -> None:
    """Name the paths of ``--read`` that a failed program has not created either."""
    for path in paths:
        if hasattr(sys, "last_value") and not os.path.exists(path):
            NOTICES.add(f"--read {show_path(path)}: there is no such path. Check its spelling.")


def _finish(launch: Mapping[str, Any], *, has_file: bool) -> None:
    elapsed_s = time.monotonic() - launch["started_at"]
    has_broker = bool(_brokers) and _brokers[0].has_answered  # the program must not wait for it to start
    totals = _brokers[0].finish() if has_broker else JobTotals()
    # The main module gets its own loader once Python has found the script or the module.
    is_missing = has_file and getattr(sys.modules.get("__main__"), "__loader__", None) is BuiltinImporter
    if any((is_missing, LAUNCH.is_plain, hasattr(sys, "last_value"))):
        return
    summary = None
    if not (POOLS.count or has_broker):
        summary = None if STARTS.is_explained else _NO_POOL
    elif HUBS or (os.isatty(_STDERR) and os.environ.get("TERM") != "dumb"):
        verdict = _build_verdict(launch, elapsed_s)
        summary = describe_run(OWN_WORK, WORK, totals, POOLS, elapsed_s, is_resumed=DEFAULTS["resume"], verdict=verdict)
        summary = "\n".join(filter(None, [summary, *(hub.describe_losses() for hub in HUBS.values())])) or None
    if summary is not None:
        with contextlib.suppress(OSError):
            os.write(_STDERR, f"{wrap_notice(escape_text(summary))}\n".encode(errors="replace"))


def _build_verdict(launch: Mapping[str, Any], elapsed_s: float) -> RunSummary | None:
    if not HUBS:
        return None
    hosts = []
    for (places, _), hub in HUBS.items():
        reports = hub.list_hosts(STARTING_WAIT_S if elapsed_s > _HUB_START_S else _BRIEF_WAIT_S)
        hosts += reports or [_recall_host(place.text) for place in places]
    arguments = [launch["renamed"].get(word, word) for word in sys.orig_argv[launch["first_argument"] :]]
    return RunSummary(hosts=hosts, pools=POOLS, demand=DEMAND, options=launch["words"], arguments=arguments)


def _recall_host(place: str) -> HostReport:
    """Return what ``swarm hosts add`` has recorded about a place whose hub has not answered yet."""
    for host in load("swarm.apps.programs.hosts.trust").read_added_hosts().values():
        if host.place == place:
            return HostReport(place, mode=host.mode, is_added=True)
    return HostReport(place)


def _replace_class(standard: Any, replacement: type) -> None:
    """Make a class create instances of its replacement. It keeps its names, so subclasses and pickles still work."""

    def create(kind: type, *_args: object, **_kwargs: object) -> object:
        if is_child() or issubclass(kind, replacement | multiprocessing.pool.ThreadPool):
            return object.__new__(kind)
        STARTS.is_decided = True
        if needs_standard_pool({}):
            return object.__new__(kind)
        if kind.__module__ == "joblib.pool":  # see ForkingBackend
            POOLS.count += 1
        elif kind is not standard:
            NOTICES.add(f"{kind.__qualname__} runs on this machine, because it is a subclass of {standard.__name__}.")
        return object.__new__(replacement if kind is standard else kind)

    create.__signature__ = inspect.signature(standard.__init__)  # type: ignore[attr-defined]
    standard.__new__ = staticmethod(create)


def _follow_restarts(launch: Mapping[str, Any], variables: Mapping[str, str]) -> None:
    """Replace the pools again if the program replaces itself. The other ``os.exec*`` functions call these two."""
    execv, execve = os.execv, os.execve
    pid = os.getpid()
    programs = {os.path.realpath(path) for path in (sys.executable, sys.argv[0])}
    startup = variables["PYTHONPATH"].partition(os.pathsep)[0]

    def is_restart(path: Any) -> bool:
        if os.getpid() != pid or isinstance(path, int):
            return False
        return os.path.realpath(os.fsdecode(path)) in programs or _is_jupyter_subcommand(os.fsdecode(path))

    @functools.wraps(execve, assigned=("__name__", "__qualname__", "__doc__"))
    def replace_with_variables(path: Any, argv: Any, env: Any) -> Any:
        if is_restart(path):
            env = {os.fsdecode(name): os.fsdecode(value) for name, value in env.items()}
            original = {"PYTHONPATH": env["PYTHONPATH"]} if "PYTHONPATH" in env else {}
            env["PYTHONPATH"] = os.pathsep.join(filter(None, (startup, *original.values())))
            env["SWARM_LAUNCH"] = json.dumps({**launch, "variables": original})
        return execve(path, argv, env)

    @functools.wraps(execv, assigned=("__name__", "__qualname__", "__doc__"))
    def replace(path: Any, argv: Any, /) -> Any:
        return replace_with_variables(path, argv, os.environ) if is_restart(path) else execv(path, argv)

    replace.__module__ = replace_with_variables.__module__ = "os"
    vars(os).update(execv=replace, execve=replace_with_variables)


def _is_jupyter_subcommand(path: str) -> bool:
    """Return whether the command ``jupyter`` is replacing itself with a script for the same interpreter."""
    if "jupyter_core.command" not in sys.modules:
        return False
    with contextlib.suppress(ConfigurationError, OSError):
        command = load("swarm.apps.programs.launcher.commands").read_command(path)
        return not command.flags and os.path.samefile(command.python, sys.executable)
    return False


def _detach_logger(logger: logging.Logger) -> None:
    """Print a logger's warnings, whatever the program does with its own logs."""
    del logger.manager.loggerDict[logger.name]
    vars(logger)["manager"] = logging.Manager(logging.root)
    logger.propagate = False
    logger.setLevel(logging.WARNING)
    logger.addHandler(LineHandler())


def _replace_joblib(joblib: ModuleType) -> None:
    try:
        from swarm.apps.programs.joblib_backend import ForkingBackend, SwarmBackend  # it needs the program's joblib
    except ImportError:
        if needs_standard_pool({}):
            return
        raise
    for replaced in ("loky", "swarm"):
        joblib.register_parallel_backend(replaced, SwarmBackend)
    joblib.register_parallel_backend("multiprocessing", ForkingBackend)


class _LibraryFinder:
    """An import hook that adapts some modules as soon as they have run."""

    def __init__(self, adapters: Mapping[str, Callable[[ModuleType], None]]) -> None:
        self._adapters: Final = adapters

    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        spec: Any = PathFinder.find_spec(name, path) if name in self._adapters else None
        if spec is None or spec.loader is None:
            return None
        run_module = spec.loader.exec_module

        def run_and_adapt(module: ModuleType) -> None:
            run_module(module)
            self._adapters[name](module)

        spec.loader.exec_module = run_and_adapt
        return cast(ModuleSpec, spec)
