"""Tests for signing completion proofs."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import msgspec
import trio
from eth_account import Account

from harness.memory_api import MemoryApi, MemoryIpfs
from swarm.model import Status
from swarm.protocol.poll import CompletionProof, Done, Outcome
from swarm.protocol.receipts import completion_digest
from swarm.protocol.signing import recover
from swarm.wire import Completion, ErrorBody
from tests.swarm.worker.leasing.test_leasing import Harness, done, rejected, task_id
from tests.swarm.worker.test_work import ALICE, running_worker

SIGNER = Account.from_key(ALICE.eth_key).address


def signer_of(report: Done) -> str | None:
    """Recover the signer of one of alice's reports."""
    assert report.proof is not None
    completion = Completion(
        network="memory",
        task=report.task,
        generation=report.proof.generation,
        result=report.cid,
        fence=report.fence,
        worker=ALICE.address,
        payout=ALICE.address,
    )
    return recover(completion_digest(completion), report.proof.signature)


def sent_reports(api: MemoryApi) -> list[Done]:
    return [item for request in (*api.failed_polls, *api.polls) for item in request.done]


class FailingIpfs(MemoryIpfs):
    """An IPFS API that starts out down, and signals the first failed upload."""

    def __init__(self) -> None:
        super().__init__()
        self.down = True
        self.refused = threading.Event()

    def put_blocks(self, blocks: Any) -> None:
        if self.down:
            self.refused.set()
        super().put_blocks(blocks)


async def test_completion_is_signed_for_granted_generation(tmp_path: Path) -> None:
    ipfs = MemoryIpfs()
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs)
    async with running_worker(tmp_path, api, ipfs):
        await api.until_status(api.submit(generation=3), Status.COMPLETED)

    (report,) = sent_reports(api)
    assert report.proof is not None
    assert report.proof.generation == 3
    assert signer_of(report) == SIGNER


async def test_grant_without_generation_gets_no_proof(tmp_path: Path) -> None:
    ipfs = MemoryIpfs()
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs)
    async with running_worker(tmp_path, api, ipfs):
        await api.until_status(api.submit(), Status.COMPLETED)

    assert [report.proof for report in sent_reports(api)] == [None]


async def test_proof_survives_restart_before_upload(tmp_path: Path) -> None:
    ipfs = FailingIpfs()
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs)
    async with running_worker(tmp_path, api, ipfs):
        task = api.submit(spec={"size": 100_000}, generation=2)
        assert await trio.to_thread.run_sync(ipfs.refused.wait, 10.0)
    ipfs.down = False
    async with running_worker(tmp_path, api, ipfs):
        await api.until_status(task, Status.COMPLETED)

    assert {signer_of(report) for report in sent_reports(api)} == {SIGNER}


def test_result_with_rejected_proof_is_resent_unsigned() -> None:
    alice = Harness()
    alice.start_tasks(1)
    proof = CompletionProof(generation=1, signature="0x" + "11" * 65)
    alice.machine.leases.executed(1)
    alice.machine.report(msgspec.structs.replace(done(1), proof=proof), alice.now)

    request, effects = alice.exchange(outcomes=(rejected(1, "signature_invalid"),))
    assert request.done[0].proof == proof
    assert effects == []
    request, effects = alice.exchange(outcomes=(Outcome(task=task_id(1), fence=1, status="completed"),))
    assert request.done == (done(1),)
    assert len(effects) == 1


def test_rejection_of_unsigned_result_is_final() -> None:
    alice = Harness()
    alice.start_tasks(1)
    alice.machine.leases.executed(1)
    alice.machine.report(done(1), alice.now)
    error = ErrorBody(code="signature_invalid", message="no")
    _, effects = alice.exchange(outcomes=(Outcome(task=task_id(1), fence=1, error=error),))
    assert len(effects) == 1
