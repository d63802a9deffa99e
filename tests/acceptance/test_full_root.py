"""Short versions of the lab's scenario in which one job would fill the root."""

import json

import httpx
import pytest

from harness.lab_suite.code_lab import POOL, CodeLab
from harness.lab_suite.storage import MB, delete_jobs, fill_store, measure_blocks
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from tests.acceptance.test_money import Programs, settled, wallet

pytestmark = pytest.mark.sandbox

__all__ = ["wallet"]

REWARD_WEI = 10**15


def test_result_that_waits_for_room_blocks_no_other_job_and_is_paid_once(scene, wallet):
    programs = Programs(scene.directory, wallet)
    data = ("--data", str(scene.directory / "root-data"))
    chain = ("--rpc", wallet.url, "--contract", wallet.chain.contract)
    programs.run("swarm-root", "init", *data)
    programs.run("swarm-root", "wallet", "import", "--key-file", str(wallet.key_file), *data)
    payer = (*chain, "--passphrase-file", str(wallet.passphrase_file), "--finality", "2")
    lab = CodeLab(scene, "--max-disk", "10MB", *payer, owner=None)
    programs.run("swarm-root", "deposit", "1eth", *data, *chain)
    lab.get_key("alice")
    lab.operate("keys", "allowance", "alice", "1eth")
    worker = lab.start_worker("attic", "--processes", "1", "--max-disk", "11MB")  # 6 MB would be a backlog
    for requester, size_bytes in (("alice", 3 * MB), ("bob", MB)):
        lab.start_program(POOL, requester, "results.py", 1, size_bytes).finish()

    options = json.dumps({"reward": f"{REWARD_WEI}wei", "budget": "0.1eth"})
    program, _ = fill_store(lab, POOL, 1, 6 * MB, LAB_POOL_OPTIONS=options)
    delete_jobs(lab, owner="bob")  # the result also needs the megabyte that Bob has stored during its lease

    assert len(program.finish()) == 1
    ((task, fence),) = {(event["task_id"], event["fence"]) for event in worker.process.events("result_waits")}
    assert not worker.process.events("result_kept")
    (view,) = until(lambda: settled(lab.root, [task]), "the payment", guard=[lab.root.process])
    events = lab.root.api.call("GET", f"/v1/tasks/{task}/events").ok()["items"]
    assert [event["fence"] for event in events if event["move"] == "granted"] == [fence]
    assert [payment["step"] for payment in view["payments"]] == ["on_chain", "paid"]
    request = {"jsonrpc": "2.0", "id": 1, "method": "eth_getBalance", "params": [worker.address, "latest"]}
    response = httpx.post(wallet.url, json=request, trust_env=False, timeout=TEST_TIMEOUT_S)
    assert int(response.json()["result"], 16) == REWARD_WEI


def test_prefetched_calls_leave_the_reserve_to_other_jobs(scene):
    lab = CodeLab(scene, "--max-disk", "80MB", owner=None)
    lab.start_worker("attic", "--processes", "1")
    fill_store(lab, POOL, 300, MB // 2)
    assert measure_blocks(lab.root.data) < 78.5 * MB
