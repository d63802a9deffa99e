"""What workers install or download before they can run a job's calls."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta

from swarm.system.text.counts import number_of
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line
from swarm.wire.base import Count, ReasonText, Request, Response

#: The steps. Later releases may add others.
PYTHON: Final = "python"
PACKAGES: Final = "packages"
FILES: Final = "files"
#: During these, a worker gets none of the job's calls. A download, in contrast, belongs to a call.
INSTALLING: Final = frozenset({PYTHON, PACKAGES})
#: Per poll.
MAX_PREPARATIONS: Final = 64
MAX_ERROR_CHARS: Final = 200


class Preparation(Request, frozen=True, kw_only=True):
    """A step that a worker is taking for a job: ``python``, ``packages`` or ``files``."""

    job: Annotated[str, Meta(max_length=300)]
    step: ReasonText
    packages: Count = 0
    received_bytes: Count = 0
    #: The latest failure to connect to a package index, unless data has arrived since.
    error: Annotated[str, Meta(max_length=MAX_ERROR_CHARS)] = ""


class PreparationView(Response, frozen=True, kw_only=True):
    """A worker's own account of a step that it is taking for a job: ``python``, ``packages`` or ``files``."""

    #: The worker's name, or else its address.
    worker: str
    step: str
    packages: int = 0
    received_bytes: int = 0
    error: str = ""

    def describe(self) -> str:
        """Return a clause such as ``attic is installing 1 package (34 MB)``."""
        clause = f"{self.worker} is {_name_step([self])}{_format_received([self])}"
        return escape_line(f"{clause}, but {self.error}" if self.error else clause)


def summarize_preparations(views: Sequence[PreparationView]) -> str:
    """Describe the earliest step that any worker is at, as in ``installing 1 package on 2 machines (34 MB)``."""
    step = min((view.step for view in views), key=lambda step: (step != PYTHON, step != PACKAGES))
    views = [view for view in views if view.step == step]
    return f"{_name_step(views)} on {number_of(len(views), 'machine')}{_format_received(views)}"


def _name_step(views: Sequence[PreparationView]) -> str:
    if views[0].step == PACKAGES:
        return f"installing {number_of(max(view.packages for view in views), 'package')}"
    return {PYTHON: "installing Python", FILES: "downloading files"}.get(views[0].step, "preparing the job")


def _format_received(views: Sequence[PreparationView]) -> str:
    received_bytes = sum(view.received_bytes for view in views)
    return f" ({format_bytes(received_bytes)})" if received_bytes else ""
