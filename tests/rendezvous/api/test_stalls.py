"""Workers' names, filters and stalls, as requesters and operators see them."""

from __future__ import annotations

from pathlib import Path

import msgspec

from harness import api as api_harness
from harness.api import running_api
from rendezvous.api.stalls import update_stall_alerts
from rendezvous.commands.last_start import save_options
from swarm.cli.doctor.directory import check_root, find_home

HELLO = msgspec.to_builtins(api_harness.HELLO)
FULL = {"code": "disk_full", "message": "/data: no space left on the disk", "hint": "free up space"}
ASLEEP = {"code": "outside_hours", "message": "it works only at night", "hint": "wait", "is_planned": True}


async def test_stall_reaches_the_job_why_and_alerts_until_it_ends(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob = await api.worker("alice"), await api.requester("bob")
        running, waiting = await api.submit(bob, 2)
        job = (await bob.get(f"/v1/tasks/{running}")).data["job"]
        (grant,) = (await alice.poll(want=1))["grants"]
        held = [{"task": running, "fence": grant["fence"]}]

        await alice.poll(free=0, held=held, hello={**HELLO, "name": "attic", "stall": FULL})
        update_stall_alerts(api.server)

        message = "worker attic is stalled: /data: no space left on the disk"
        assert (await bob.get(f"/v1/jobs/{job}")).data["stalls"] == [{**FULL, "message": message}]
        why = (await bob.get(f"/v1/tasks/{waiting}/why")).data
        assert why["message"] == f"{message}; free up space"
        assert why["workers"][0]["refusal"]["details"]["stall"]
        assert "attic, which is stalled: /data" in (await bob.get(f"/v1/tasks/{running}/why")).data["message"]
        assert [(alert.message, alert.hint) for alert in api.server.alerts.active] == [(message, "free up space")]

        await alice.poll(free=0, held=held, hello={**HELLO, "name": "attic", "stall": ASLEEP})
        update_stall_alerts(api.server)

        assert "stalls" not in (await bob.get(f"/v1/jobs/{job}")).data
        assert not api.server.alerts.active
        assert "attic takes no new tasks: it works only" in (await bob.get(f"/v1/tasks/{waiting}/why")).data["message"]


async def test_outage_of_the_root_reaches_the_job_and_why(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        (task,) = await api.submit(api.operator)
        job = (await api.operator.get(f"/v1/tasks/{task}")).data["job"]
        api.server.alerts.begin("store_full", "the store is full", hint="add space")

        assert (await api.operator.get(f"/v1/jobs/{job}")).data["stalls"][0]["hint"] == "add space"
        why = (await api.operator.get(f"/v1/tasks/{task}/why")).data
        assert why["message"] == "the root is stalled: the store is full; add space"


async def test_why_says_that_every_worker_declines_a_task(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (task,) = await api.submit(api.operator)
        await alice.poll(want=1, hello={**HELLO, "name": "attic", "filter": {"min_reward_wei": "2000000000"}})

        why = (await api.operator.get(f"/v1/tasks/{task}/why")).data

    assert why["message"].startswith("every live worker declines the task: the reward is below")
    assert "2gwei" in why["message"]
    assert why["workers"][0]["name"] == "attic"


async def test_name_cannot_contain_terminal_escapes(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")

        reply = await alice.post("/v1/turns", alice.build_poll(hello={**HELLO, "name": "\x1b[2J"}))

    assert reply.code == "bad_request"


def test_doctor_suggests_the_options_of_the_last_start_without_secrets(tmp_path: Path) -> None:
    (tmp_path / "swarm.json").write_text("{}")
    given = {
        "data": str(tmp_path),
        "bind": "0.0.0.0:8765",
        "rpc": "https://node/KEY",
        "ledger": "postgresql://a:b@db/x",
    }
    save_options(tmp_path, given, {"SWARM_ROOT_HOST_RATE": "5"})
    home = find_home(tmp_path, is_named=True)
    assert home is not None

    command = next(check_root(home)).next_step

    for option in ("--bind 0.0.0.0:8765", "--rpc RPC", "--ledger LEDGER", "--host-rate 5", f"--data {tmp_path}"):
        assert option in str(command)
