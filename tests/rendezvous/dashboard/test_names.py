"""Tests of workers' names in messages and lists."""

from __future__ import annotations

import html
import re
from pathlib import Path

import msgspec
import pytest

from harness.api import HELLO, running_api
from rendezvous.dashboard.names import WorkerNames
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.eligibility import WorkerFacts
from tests.rendezvous.dashboard.test_login import log_in

NAMED, SHARED, UNNAMED, PAYER = (f"0x{digit * 40}" for digit in "abcd")
WORKERS = ((NAMED, "i1", "kitchen"), (SHARED, "i1", "left"), (SHARED, "i2", "right"), (UNNAMED, "i1", None))


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (f"{NAMED}: 3 attempts by {NAMED}.", "kitchen: 3 attempts by kitchen."),
        (f"{SHARED}:i2 is stalled", "right is stalled"),
        (f"revoke {SHARED} and {UNNAMED}", "revoke 0xbbbb…bbbb and 0xcccc…cccc"),
        (f"send ether to {PAYER}", f"send ether to {PAYER}"),
        (f"http://scan.example/{NAMED}", f"http://scan.example/{NAMED}"),
    ],
)
def test_only_workers_are_renamed_in_messages(text: str, shown: str) -> None:
    workers = [
        Worker(ref=WorkerRef(address, instance), payout=address, facts=WorkerFacts(name=name))
        for address, instance, name in WORKERS
    ]
    assert WorkerNames(workers).substitute(text) == shown


@pytest.mark.slow
async def test_list_is_ordered_by_name_across_pages(tmp_path: Path) -> None:
    names = [f"{'Pc' if n % 2 else 'pc'} {n // 3:03}" for n in range(120)]
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        for n, name in enumerate(reversed(names)):
            worker = stage.server.fleet.get_or_create(WorkerRef(f"0x{n:040}", "i1"), NAMED)
            stage.server.fleet.record_hello(worker, msgspec.structs.replace(HELLO, name=name))
        first = await (await browser.get("/workers?state=all")).text()
        (more,) = re.findall(r'rel="next" href="\.([^"]+)"', first)
        second = await (await browser.get(html.unescape(more))).text()

    assert re.findall(r">(pc \d+)</a>", (first + second).lower()) == [name.lower() for name in names]
