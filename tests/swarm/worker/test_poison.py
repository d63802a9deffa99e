"""Tests that a single bad task or response cannot crash a worker."""

from __future__ import annotations

from typing import Any

import orjson
import pytest

from harness.families import build_families
from rendezvous.api.requester.submit import prepare
from rendezvous.ledger.models.ops import PreparedTask
from swarm.content.manifest import Manifest, UrlOutcome, decode_manifest, encode_manifest
from swarm.errors import MalformedInput
from swarm.model import Refusal
from swarm.protocol.poll import Grant, PollResponse, Renewed
from swarm.wire import ErrorBody, NewTask, RobotsAnswer, decode

TASK = "01a22951-e272-7215-a82d-0f11a41d9893"
WORKER = "0x5f8a62F049d5ff6ccADf21B143F6c5A4A118DeA3"


def nested(depth: int) -> dict[str, Any]:
    value: dict[str, Any] = {}
    for _ in range(depth - 1):
        value = {"x": value}
    return value


def manifest(**changes: Any) -> Manifest:
    return Manifest(**{"task": TASK, "worker": WORKER, "kind": "noop", **changes})


@pytest.mark.parametrize("depth", [1, 250, 251, 252, 253, 254, 255, 256, 900])
def test_accepted_meta_can_be_encoded_in_manifest(depth: int) -> None:
    prepared = prepare(
        NewTask(kind="noop", urls=("http://h.example/",), meta=nested(depth)), build_families(), job=TASK
    )
    if isinstance(prepared, PreparedTask):
        assert decode_manifest(encode_manifest(manifest(meta=prepared.meta))).meta == prepared.meta
    else:
        assert isinstance(prepared, Refusal)
        assert depth > 250


def test_unencodable_manifest_raises_malformed_input() -> None:
    for bad in (
        manifest(meta=nested(200_000)),
        manifest(meta={"x": "\ud800"}),
        manifest(meta={"x": object()}),
        manifest(outcomes=(UrlOutcome(url="http://h.example/", detail="\ud800"),)),
    ):
        with pytest.raises(MalformedInput):
            encode_manifest(bad)


@pytest.mark.parametrize("seconds", [-1, -1e300, 1e300])
@pytest.mark.parametrize(
    ("shape", "field", "payload"),
    [
        (ErrorBody, "retry_after_s", {"code": "paused", "message": "."}),
        (PollResponse, "retry_after_s", {"frame": "turn", "n": 1}),
        (PollResponse, "spread_s", {"frame": "turn", "n": 1}),
        (Renewed, "lease_s", {"task": TASK, "fence": 1}),
        (
            Grant,
            "lease_s",
            {"task": {"id": TASK, "job": TASK, "kind": "noop", "urls": []}, "fence": 1, "via": "want"},
        ),
        (RobotsAnswer, "fresh_s", {"origin": "http://h.example", "rules": ""}),
        (RobotsAnswer, "crawl_delay_s", {"origin": "http://h.example", "rules": "", "fresh_s": 1}),
    ],
)
def test_out_of_range_duration_is_rejected(
    shape: type[Any], field: str, payload: dict[str, Any], seconds: float
) -> None:
    assert decode(orjson.dumps({**payload, field: 5}), shape)
    with pytest.raises(MalformedInput):
        decode(orjson.dumps({**payload, field: seconds}), shape)
