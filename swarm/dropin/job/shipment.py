"""What has been sent for a function's calls."""

from __future__ import annotations

import attrs

from swarm.content.call_values import InputFile
from swarm.dropin.pickles.parts import Part
from swarm.dropin.receiving.routes import PickledRoute
from swarm.functions.definitions import Definition

__all__: list[str] = []


@attrs.frozen(kw_only=True, eq=False)
class Shipment:
    """What a job's processes need for a function's calls. See ``runner.run``.

    Attributes:
        initializer: The pool's initializer, and its own shipment.
        fingerprint: The digest of everything but the function, arguments and files on which the results depend.
    """

    definition: Definition
    route: PickledRoute
    state: int
    layers: tuple[Part, ...]
    updates: tuple[bytes | InputFile, ...]
    own_modules: tuple[str, ...] | None
    initializer: tuple[Part, Shipment] | None
    max_calls_per_child: int | None
    fingerprint: bytes
    witness: tuple[bytes, int, bool] | None
