"""The module that Python runs before the program of ``swarm python``, because its directory is on ``PYTHONPATH``."""

import importlib
import importlib.util
import json
import os
import sys
import traceback
from collections.abc import Callable
from importlib.machinery import PathFinder
from types import ModuleType

__all__: list[str] = []


def _start() -> Callable[[], None]:
    """Replace the pools, and return the step that must follow the environment's own ``sitecustomize``."""
    variables = {"PYTHONPATH": os.environ["PYTHONPATH"], "SWARM_LAUNCH": os.environ.pop("SWARM_LAUNCH")}
    launch = json.loads(variables["SWARM_LAUNCH"])
    sys.path.remove(os.path.dirname(__file__))
    os.environ["PYTHONPATH"] = launch["python_path"]  # the program's own subprocesses are ordinary ones
    if not launch["python_path"]:
        del os.environ["PYTHONPATH"]
    replacing = _load_drop_ins(launch["runtime"])
    replacing.replace_pools(launch, variables)
    return lambda: replacing.shorten_setup_errors(launch)


def _load_drop_ins(runtime: str) -> ModuleType:
    """Import the drop-ins with their own packages, and then let the program import other modules of those names."""
    private = {name.partition(".")[0] for name in os.listdir(runtime)} - {"swarm"}
    earlier = _remove_modules(private)
    loaded = set(sys.modules)
    sys.path.insert(0, runtime)
    module = importlib.import_module("swarm.dropin.launcher.replacing")
    sys.path.remove(runtime)
    directory = os.path.dirname(os.path.realpath(sys.argv[0])) if os.path.isfile(sys.argv[0]) else os.getcwd()
    for name in sys.modules.keys() - loaded:
        if os.path.isfile(f"{directory}/{name}.py") or os.path.isfile(f"{directory}/{name}/__init__.py"):
            private.add(name)  # such as the program's own secrets.py
    if "swarm" in private and os.path.realpath(f"{directory}/swarm") != os.path.realpath(f"{runtime}/swarm"):
        sys.stderr.write("warning: swarm python hides the program's own module swarm; if it is imported, rename it\n")
    _remove_modules(private - {"swarm"})
    sys.modules.update(earlier)
    return module


def _remove_modules(packages: set[str]) -> dict[str, ModuleType]:
    return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in packages}


def _run_hidden_module() -> None:
    """Run the environment's own ``sitecustomize``, if it has one."""
    spec = PathFinder.find_spec(__name__)
    if spec is not None and spec.loader is not None:
        module = sys.modules[__name__] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)


if __name__ == "sitecustomize":
    try:
        _finish = _start()
    except Exception:  # noqa: BLE001 -- Python would go on, and run the program on this machine
        traceback.print_exc()
        os._exit(1)
    _run_hidden_module()  # Ubuntu's replaces sys.excepthook
    _finish()
