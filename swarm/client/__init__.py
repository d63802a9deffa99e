"""The requester's client, its jobs, and the local swarm.

The public names are imported lazily, because workers and the root use only a few small modules of this package.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.client.results import Result

__all__ = ["Client", "Result"]


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("swarm.client.client"), name)
