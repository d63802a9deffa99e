"""Export of a job's rows and pages to files, databases, S3 and web archives. See ``save``."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from swarm.outputs.saving import save

__all__ = ["save"]


def __getattr__(name: str) -> Any:
    """Import ``save`` lazily, because most commands do not need it."""
    if name == "save":
        from swarm.outputs.saving import save

        return save
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
