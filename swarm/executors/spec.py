"""Validation of task specs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta

from swarm.executors.base import TaskFailed
from swarm.model import Reason

HttpStatus = Annotated[int, Meta(ge=100, le=599)]


class Spec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Base class for specs. Unknown fields are rejected, so a typo cannot silently select a default."""


S = TypeVar("S", bound=Spec)


def read_spec(spec: Mapping[str, Any], shape: type[S]) -> S:
    """Convert a spec to its struct.

    Raises:
        TaskFailed: With reason ``bad_spec``. The detail names the invalid field.
    """
    try:
        return msgspec.convert(spec, shape)
    except msgspec.ValidationError as exc:
        names = ", ".join(field.name for field in msgspec.structs.fields(shape))
        raise TaskFailed(Reason.BAD_SPEC, f"{exc}; valid fields: {names}") from exc
