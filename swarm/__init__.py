"""The client, the worker and the code that they share with the root.

This package uses trio. The root is in ``rendezvous``, which uses asyncio and is never imported from here.
"""

import os
from importlib import import_module
from typing import TYPE_CHECKING, Any

__version__ = "0.9.0"

#: Without ``/proc``, this is the earliest record of the variables that the program has inherited.
_VARIABLES = dict(os.environ)

if TYPE_CHECKING:
    from swarm.apps.crawler.crawling import acrawl, crawl
    from swarm.apps.functions.definitions import task
    from swarm.apps.functions.pool.executor import Pool
    from swarm.apps.functions.pool.futures import CallFuture
    from swarm.apps.programs.executor import ProcessPoolExecutor
    from swarm.content.serialization.files import File
    from swarm.errors import TaskError

__all__ = ["CallFuture", "File", "Pool", "ProcessPoolExecutor", "TaskError", "__version__", "acrawl", "crawl", "task"]

_MODULES = {
    "CallFuture": "swarm.apps.functions.pool.futures",
    "File": "swarm.content.serialization.files",
    "Pool": "swarm.apps.functions.pool.executor",
    "ProcessPoolExecutor": "swarm.apps.programs.executor",
    "TaskError": "swarm.errors",
    "acrawl": "swarm.apps.crawler.crawling",
    "crawl": "swarm.apps.crawler.crawling",
    "task": "swarm.apps.functions.definitions",
}


def __getattr__(name: str) -> Any:
    """Import the public names lazily, so that the command-line programs start faster."""
    if name in _MODULES:
        try:
            return getattr(import_module(_MODULES[name]), name)
        except ModuleNotFoundError as exc:  # swarm python supplies only what pools need
            remedy = "install the project in this environment, as docs/installation.md explains"
            raise ModuleNotFoundError(f"swarm.{name} needs {exc.name}; {remedy}", name=exc.name) from None
    if name == "multiprocessing":
        return import_module("swarm.multiprocessing")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
