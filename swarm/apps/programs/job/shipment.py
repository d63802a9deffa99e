"""What has been sent for a function's calls, and the task for a group of them."""

from __future__ import annotations

import pickle
from collections.abc import Sequence

import attrs
import msgspec

from swarm.apps.functions.definitions import Definition
from swarm.apps.functions.pool.calls import Draft
from swarm.apps.programs.calls import Call, index_parts
from swarm.apps.programs.pickles.parts import Part
from swarm.apps.programs.receiving.routes import PickledRoute, SentPickledRoute
from swarm.apps.programs.resuming.records import TaskKey
from swarm.content.call_text import summarize_arguments
from swarm.content.call_values import InputFile
from swarm.content.dropin_format import CLEARANCE_PREFIX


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
    umask: int | None = None


def draft_group(
    function: Part,
    shipment: Shipment,
    calls: Sequence[Call],
    limit_s: float | None,
    task: TaskKey = ("", 0),
    **options: object,
) -> Draft:
    """Return the task for some calls. Without any, it calls the function once, without arguments."""
    parts, rows = index_parts(function, calls)
    route = shipment.route.refresh()
    data = pickle.dumps(rows or [(0, [], pickle.dumps(((), {})))])
    if calls and (shared := calls[0].shared):
        needs_verdict = limit_s is not None or calls[-1].offset + 1 < shared.size
        data += pickle.dumps((len(shared.parts), needs_verdict, limit_s))
        limit_s = None
    if calls and route.gaps is not None and route.gaps.may_stop:
        data += CLEARANCE_PREFIX + msgspec.json.encode(route.gaps.clearance)
    sources = [part.source for part in parts]
    layers = tuple(layer.source for layer in shipment.layers)
    args = (sources, data, shipment.state, layers, shipment.own_modules, route.may_pickle, limit_s)
    options |= _describe_files(shipment, calls)
    if shipment.witness is not None:
        options["witnessed"] = (*shipment.witness, *task)
    return Draft(
        definition=shipment.definition,
        route=route,
        arguments=route.encode_arguments(args, options),
        initializer=None if shipment.initializer is None else draft_group(*shipment.initializer, [], None),
        max_calls_per_child=shipment.max_calls_per_child,
        summary=summarize_calls(calls) if calls else None,
    )


def _describe_files(shipment: Shipment, calls: Sequence[Call]) -> dict[str, object]:
    """Return the options of ``runner.run`` that say which versions of the files the calls need."""
    if isinstance(shipment.route, SentPickledRoute) and shipment.route.layout.offered:
        return {"submitted_ns": max((call.submitted_ns for call in calls), default=0), "umask": shipment.umask}
    return {"updates": shipment.updates} if shipment.updates else {}


def summarize_calls(calls: Sequence[Call]) -> str:
    first = calls[0].summary
    if first is None:
        first = summarize_arguments(*pickle.loads(calls[0].data))  # noqa: S301 -- this process made it
    return f"{first} and {len(calls) - 1:,} more" if len(calls) > 1 else first
