"""The module that Python runs before the program of ``swarm python``, because its directory is on ``PYTHONPATH``."""

import atexit
import gc
import importlib
import importlib.util
import json
import os
import sys
from collections.abc import Callable
from importlib.machinery import PathFinder
from types import ModuleType


def _start() -> Callable[[], None]:
    """Replace the pools, and return the step that must follow the environment's own ``sitecustomize``."""
    variables = {"PYTHONPATH": os.environ["PYTHONPATH"], "SWARM_LAUNCH": os.environ.pop("SWARM_LAUNCH")}
    launch = json.loads(variables["SWARM_LAUNCH"])
    imports = importlib.import_module("swarm_imports")
    del sys.modules[imports.__name__]
    sys.path.remove(os.path.dirname(__file__))
    del os.environ["PYTHONPATH"]  # the program's own subprocesses are ordinary ones
    os.environ.update(launch["variables"])
    if launch["ignores_variables"]:
        _pass_on_flag("-E")
    try:
        replacing = _load_drop_ins(imports, launch["runtime"])
    except (ImportError, OSError) as exc:  # a cleaner may have deleted some files of the cache
        if "SWARM_LAUNCH_CHILD" in os.environ or not launch["may_run_plainly"]:
            raise
        sys.stderr.write(
            f"The program runs as under python, because its pools cannot be replaced:\n  {exc}\n"
            f"To prepare them again, delete {launch['runtime']}\n"
        )
        flags = ["-E"] if launch["ignores_variables"] else []
        os.execv(sys.executable, [sys.executable, *flags, *sys.orig_argv[1:]])  # noqa: S606 -- the user's own command
    replacing.replace_pools(launch, variables)
    return lambda: replacing.shorten_setup_errors(launch)


def _pass_on_flag(flag: str) -> None:
    """Give the interpreters that multiprocessing starts an option that the launcher has removed from this one."""
    subprocess = importlib.import_module("subprocess")
    list_flags = subprocess._args_from_interpreter_flags
    vars(subprocess)["_args_from_interpreter_flags"] = lambda: [*list_flags(), flag]


def _load_drop_ins(imports: ModuleType, runtime: str) -> ModuleType:
    directory = os.path.dirname(os.path.realpath(sys.argv[0])) if os.path.isfile(sys.argv[0]) else os.getcwd()
    is_this_project = os.path.realpath(f"{directory}/swarm") == os.path.realpath(f"{runtime}/swarm")
    if imports.has_module(directory, "swarm") and not is_this_project:
        sys.stderr.write("warning: swarm python hides the program's own module swarm; if it is imported, rename it\n")
    collects_garbage = gc.isenabled()
    gc.disable()  # imports leave almost none
    imports.install(runtime, directory)
    module = importlib.import_module("swarm.apps.programs.launcher.replacing")
    gc.freeze()  # later collections then skip our modules
    atexit.register(gc.unfreeze)  # that has also frozen the script's globals, whose open files must be flushed
    if collects_garbage:
        gc.enable()
    return module


def _run_hidden_module() -> None:
    """Run the environment's own ``sitecustomize``, if it has one."""
    spec = PathFinder.find_spec(__name__)
    if spec is not None and spec.loader is not None:
        module = sys.modules[__name__] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)


def _exit_interrupted() -> None:
    import signal

    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)


if __name__ == "sitecustomize":
    try:
        _finish = _start()
    except KeyboardInterrupt:  # Python would report a fatal error, because it is still starting
        _exit_interrupted()
    except Exception:  # noqa: BLE001 -- Python would go on, and run the program on this machine
        sys.excepthook(*sys.exc_info())
        os._exit(1)
    _run_hidden_module()  # Ubuntu's replaces sys.excepthook
    _finish()
