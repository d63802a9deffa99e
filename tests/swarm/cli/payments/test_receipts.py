"""The ``swarm receipt`` and ``swarm verify`` commands."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pytest

from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.protocol.receipts import accept_by_swarm_key, read_receipt
from swarm.protocol.signing import peer_id_from_seed
from swarm.wire import encode
from tests.fake_api import KEY, FakeApi

VECTORS: dict[str, Any] = json.loads((Path(__file__).parents[3] / "vectors" / "receipts.json").read_text())
PAID, _, UNPAID = (vector["receipt"] for vector in VECTORS["receipts"])

Verify = Callable[..., tuple[int, str, str]]


@pytest.fixture
def verify(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Verify:
    """Return a function that verifies a receipt offline, without a login."""
    monkeypatch.setenv("SWARM_PROFILE", str(tmp_path / "nobody.json"))

    def call(receipt: object, *options: str) -> tuple[int, str, str]:
        path = tmp_path / "receipt.json"
        path.write_text(receipt if isinstance(receipt, str) else json.dumps(receipt))
        code = run(cli, ["verify", str(path), *options], program="swarm")
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return call


@pytest.mark.parametrize("name", ["-", "/dev/fd/{}"])
def test_piped_receipt_is_verified(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    reader, writer = os.pipe()
    os.write(writer, json.dumps(PAID).encode())
    os.close(writer)

    with open(reader) as pipe:
        monkeypatch.setattr("sys.stdin", pipe)
        assert run(cli, ["verify", name.format(reader)], program="swarm") == 0

    assert "accepted by" in capsys.readouterr().out


@pytest.mark.parametrize("receipt", [PAID, UNPAID], ids=["paid", "unpaid"])
def test_valid_receipt_shows_worker_result_and_signer(verify: Verify, receipt: dict[str, Any]) -> None:
    code, out, err = verify(receipt)
    assert code == 0
    for shown in (receipt["completion"]["worker"], receipt["completion"]["result"], receipt["acceptance"]["signer"]):
        assert shown in out
    assert "both signatures are valid" in err


def test_paid_receipt_shows_on_chain_id(verify: Verify) -> None:
    _, out, _ = verify(PAID)
    assert "0.001eth" in out
    assert PAID["acceptance"]["ethereum"]["contract"] in out
    assert "0x7e363fc5936cb4fef88e3655ad46da7605a748c8860930eab3ff827e56cbd9cd" in out  # the chain's id of this task


def test_tampered_receipt_is_rejected(verify: Verify) -> None:
    richer = {**PAID, "acceptance": {**PAID["acceptance"], "reward_wei": "2000000000000000"}}
    code, out, err = verify(richer)
    assert (code, out) == (1, "")
    assert "the acceptance is not signed by" in err
    stolen = {**PAID, "completion": {**PAID["completion"], "payout": PAID["acceptance"]["signer"]}}
    code, _, err = verify(stolen)
    assert code == 1
    assert "the completion is not signed by its worker" in err


def test_wrong_signer_is_rejected(verify: Verify) -> None:
    assert verify(PAID, "--signer", PAID["acceptance"]["signer"])[0] == 0
    code, _, err = verify(PAID, "--signer", UNPAID["acceptance"]["signer"])
    assert code == 1
    assert f"not by {UNPAID['acceptance']['signer']}" in err


def test_wrong_manifest_is_rejected(verify: Verify, tmp_path: Path) -> None:
    manifest = tmp_path / "manifest.json"
    manifest.write_bytes(b"a manifest")
    assert verify(PAID, "--manifest", str(manifest))[0] == 0
    manifest.write_bytes(b"another manifest")
    code, _, err = verify(PAID, "--manifest", str(manifest))
    assert code == 1
    assert "does not match the result" in err


def test_receipts_are_totalled_per_worker(verify: Verify) -> None:
    completion, acceptance = PAID["completion"], PAID["acceptance"]
    code, out, err = verify("\n".join([json.dumps(PAID)] * 2))  # a duplicate counts once
    assert code == 0
    head, row = out.splitlines()
    assert head.split() == ["worker", "accepted", "rewards", "first", "last"]
    day = f"{datetime.fromtimestamp(acceptance['accepted_at'], UTC):%Y-%m-%d}"
    assert row.split() == [completion["worker"], "1", "0.001eth", day, day]
    assert f"accepted by {acceptance['signer']}" in err


def test_out_of_range_timestamp_is_clamped(verify: Verify) -> None:
    receipt = read_receipt(json.dumps(UNPAID).encode())
    blank = msgspec.structs.replace(receipt.acceptance, accepted_at=2**60, signer=peer_id_from_seed(b"1" * 32))
    late = msgspec.structs.replace(receipt, acceptance=accept_by_swarm_key(b"1" * 32, receipt.completion, blank))
    code, out, _ = verify("\n".join([encode(late).decode()] * 2))
    assert code == 0
    assert "9999-12-31" in out


def test_batch_rejects_invalid_receipt_and_mixed_signers(verify: Verify) -> None:
    changed = {**PAID, "acceptance": {**PAID["acceptance"], "reward_wei": "2"}}
    code, out, err = verify(f"{json.dumps(PAID)}\n{json.dumps(changed)}\n")
    assert (code, out) == (1, "")
    assert "invalid receipt on line 2" in err
    code, _, err = verify(f"{json.dumps(PAID)}\nno json\n")
    assert (code, "line 2" in err) == (1, True)
    code, _, err = verify(f"{json.dumps(PAID)}\n{json.dumps(UNPAID)}\n")
    assert (code, "choose one with --signer" in err) == (1, True)
    assert verify(f"{json.dumps(PAID)}\n{json.dumps(PAID)}\n", "--manifest", "manifest.json")[0] == 2


@pytest.mark.parametrize("text", ["", "{}", "[]", "no json", json.dumps({**PAID, "completion": {}})])
def test_malformed_receipt_is_usage_error(verify: Verify, text: str) -> None:
    code, out, err = verify(text)
    assert (code, out) == (2, "")
    assert err.startswith("error: ")
    assert "Traceback" not in err


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FakeApi]:
    api = FakeApi()
    monkeypatch.chdir(tmp_path)
    with api.served() as served:
        monkeypatch.setenv("SWARM_URL", served)
        monkeypatch.setenv("SWARM_KEY", KEY)
        yield api


def test_downloaded_receipt_verifies(api: FakeApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    task = PAID["completion"]["task"]
    api.receipts[task] = PAID
    assert run(cli, ["receipt", task, "-o", "receipt.json"], program="swarm") == 0
    assert json.loads((tmp_path / "receipt.json").read_text()) == PAID
    assert run(cli, ["verify", "receipt.json"], program="swarm") == 0
    capsys.readouterr()
    assert run(cli, ["receipt", UNPAID["completion"]["task"]], program="swarm") == 1
    assert "was not found" in capsys.readouterr().err


def test_job_receipts_are_json_lines_and_missing_ones_counted(
    api: FakeApi, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(cli, ["submit", "http://site.test/1", "http://site.test/2", "http://site.test/3"], program="swarm") == 0
    (job,), (first, second, _) = api.jobs, api.tasks
    for task in (first, second):
        api.finish(task)
    api.receipts[first] = PAID
    capsys.readouterr()
    assert run(cli, ["receipt", "--job", job], program="swarm") == 0
    captured = capsys.readouterr()
    assert [json.loads(line) for line in captured.out.splitlines()] == [PAID]
    assert "1 of 2 tasks have no receipt" in captured.err
    assert run(cli, ["receipt", "--job", job, "-o", "receipts.jsonl"], program="swarm") == 0
    assert json.loads((tmp_path / "receipts.jsonl").read_text()) == PAID


@pytest.mark.parametrize("named", [[], ["TASK", "--job", "JOB"]])
def test_receipt_requires_either_task_or_job(
    api: FakeApi, capsys: pytest.CaptureFixture[str], named: list[str]
) -> None:
    assert run(cli, ["receipt", *named], program="swarm") == 2
    assert "specify either a task or a job" in capsys.readouterr().err
