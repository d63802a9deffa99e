"""The private or undocumented interfaces of Python and of libraries that the code for functions uses.

Each key is a module, or ``module:attribute``, and its value lists the names. ``swarm python`` also runs this file as a
script in the program's interpreter, so it may import only the standard library.
"""

import functools
import inspect
import pkgutil
import sys
from collections.abc import Mapping
from types import FunctionType, ModuleType
from typing import Final

#: These are checked once for each interpreter.
PYTHON: Final = {
    "_collections_abc": "Mapping",
    "_frozen_importlib": "_find_and_load",
    "_frozen_importlib_external": "FileFinder",
    "_imp": "create_dynamic exec_dynamic",
    "_io": "open",
    "_posixshmem": "shm_open",
    "_socket": "socket",
    "_thread": "LockType._at_fork_reinit RLock._at_fork_reinit",
    "abc": "_get_dump",
    "concurrent.futures.process": "_ExceptionWithTraceback _RemoteTraceback _WorkItem _global_shutdown",
    "concurrent.futures.thread": "_threads_queues _worker",
    "concurrent.futures:Future": "_condition _exception _invoke_callbacks _state",
    "concurrent.futures:ProcessPoolExecutor": (
        "_broken _max_workers _mp_context _pending_work_items _processes _shutdown_thread"
    ),
    "logging": "_handlerList",
    "multiprocessing.pool": (
        "ApplyResult._error_callback ApplyResult._event ApplyResult._set CLOSE INIT MaybeEncodingError RUN "
        "RemoteTraceback TERMINATE ThreadPool._get_sentinels _PoolCache.notifier _helper_reraises_exception "
        "mapstar starmapstar"
    ),
    "multiprocessing.pool:Pool": (
        "_cache _change_notifier _handle_tasks _inqueue _map_async _outqueue _pool _processes _quick_get _quick_put "
        "_repopulate_pool _setup_queues _state _taskqueue _terminate_pool _worker_handler"
    ),
    "multiprocessing.process": "_children",
    "multiprocessing.process:BaseProcess": "_closed _config _identity _target",
    "multiprocessing.reduction": "ForkingPickler._extra_reducers",
    "multiprocessing.spawn": "_main._inheriting get_preparation_data",
    "multiprocessing.synchronize": "SemLock._semlock",
    "os": "environ._data",
    "pickle": "_Unpickler",
    "random": "_inst _urandom",
    "subprocess": "_args_from_interpreter_flags",
    "sys": "_base_executable",
    "tempfile": "_TemporaryFileCloser _mkstemp_inner",
    "threading": "_register_atexit",
}
if sys.version_info >= (3, 12):
    PYTHON["tempfile:TemporaryDirectory"] = "_delete"
if sys.version_info >= (3, 14):
    PYTHON["concurrent.futures:ProcessPoolExecutor"] += " _force_shutdown"
    PYTHON["annotationlib:ForwardRef"] = "__cell__ __extra_names__ __forward_is_class__ __globals__ __owner__"

#: This project's own packages are checked at the same time.
DEPENDENCIES: Final = {
    "cloudpickle.cloudpickle": (
        "Pickler._dynamic_function_reduce _DYNAMIC_CLASS_TRACKER_BY_CLASS _get_or_create_tracker_id"
    ),
    "msgspec": "_core _utils",
}

_LOKY: Final = {
    "backend.reduction": "_dispatch_table",
    "process_executor": "_CURRENT_DEPTH _global_shutdown",
    "process_executor.ProcessPoolExecutor": (
        "_call_queue _context _ensure_executor_running _env _flags _initializer _max_workers _processes "
        "_result_queue _timeout"
    ),
    "backend.queues": "Queue._reducers SimpleQueue._reducers",
    "reusable_executor": "_ReusablePoolExecutor",
}
#: These are checked when a pool starts, if the program has imported their module.
LIBRARIES: Final = {
    "dateutil.tz": "tzfile._filename",
    "joblib": "_store_backends executor.get_memmapping_executor pool.CustomizablePicklingQueue._reducers",
    "joblib:parallel": "BatchedCalls FallbackToBackend LokyBackend._prepare_worker_env MultiprocessingBackend._pool",
    "joblib:parallel.Parallel": "_id _lock _original_iterator _ready_batches _reducer_callback dispatch_next",
    **{f"joblib:externals.loky.{owner}": names for owner, names in _LOKY.items()},
    **{f"loky:{owner}": names for owner, names in _LOKY.items()},
    "multiprocess.pool": PYTHON["multiprocessing.pool"],
    "multiprocess.pool:Pool": PYTHON["multiprocessing.pool:Pool"],
    "numpy": "lib._datasource._file_openers memmap._mmap",
    "numpy.ma": "MaskedArray._fill_value MaskedArray._mask masked._optinfo",
    "numpy.random": "BitGenerator._seed_seq RandomState._bit_generator mtrand._rand",
    "pandas": "_config.config._get_root _config.config._registered_options",
    "pytz": "_FixedOffset._minutes",
    "pytz:tzinfo.DstTzInfo": "_dst _tzinfos _tzname _utcoffset",
    "xarray": "Variable._data",
}

#: Some builds or releases lack these, and the code works without them. Only the tests check them.
OPTIONAL: Final = {
    "IPython.core.compilerop": "CachingCompiler._filename_map",
    "_ctypes": "Array",
    "_sqlite3": "connect",
    "asyncio": "StreamReader._transport events._get_running_loop",
    "multiprocessing.sharedctypes": "rebuild_ctype._wrapper",
    "numpy._core.numeric": "_frombuffer",
    "pandas": "DatetimeIndex._freq",
    "sklearn": "_config._global_config",
    "ssl": "_create_unverified_context",
    "typing": "_TypedDict",
    "typing_extensions": "_TypedDict",
}
if sys.version_info >= (3, 13):
    OPTIONAL["glob"] = "_StringGlobber"
else:
    OPTIONAL["pathlib"] = "_WildcardSelector._select_from"


def find_missing(interfaces: Mapping[str, str]) -> str | None:
    """Import the modules of some interfaces, and return the first missing name."""
    for owner, names in interfaces.items():
        for name in names.split():
            if not _exists(owner, name):
                return f"{owner.replace(':', '.')}.{name}"
    return None


def find_missing_in_libraries() -> str | None:
    """Return the first name that an imported library lacks. Mocks and lazy modules do not count as imported."""
    imported = [owner for owner in LIBRARIES if type(sys.modules.get(owner.partition(":")[0])) is ModuleType]
    return find_missing({owner: LIBRARIES[owner] for owner in imported})


@functools.cache
def _exists(owner: str, name: str) -> bool:
    *path, attribute = name.split(".")
    try:
        holder = functools.reduce(getattr, path, pkgutil.resolve_name(owner))
    except (AttributeError, ImportError):
        return False
    if hasattr(holder, attribute):
        return True
    # Creating an instance could start processes, so its attribute counts if the function or a method uses that name.
    members = [holder, *(member for base in getattr(holder, "__mro__", ()) for member in list(vars(base).values()))]
    methods = (inspect.unwrap(member) for member in members if type(member) is FunctionType)
    return any(attribute in method.__code__.co_names for method in methods if type(method) is FunctionType)


if __name__ == "__main__":
    sys.stdout.write(find_missing(PYTHON) or "")
