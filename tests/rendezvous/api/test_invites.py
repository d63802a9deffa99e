"""Creating join links, and checking them without using them."""

import asyncio
import shlex

import pytest

from harness.api import running_api
from rendezvous.api.http.auth import new_invite
from rendezvous.cli import run
from rendezvous.directory import open_directory
from rendezvous.wiring import new_trusted_invite
from swarm.protocol.signing import parse_join_link, peer_id_from_seed


async def check(api, fragment):
    return (await api.anyone.post("/v1/link-checks", {"fragment": fragment})).data["state"]


@pytest.mark.parametrize("compute", [False, True])
async def test_checks_do_not_use_up_an_invite(tmp_path, compute):
    async with running_api(tmp_path, admission="invite") as api:
        link = (await api.operator.post("/v1/invites", {"compute": compute})).data["link"]
        fragment = link.partition("#")[2]
        assert fragment.startswith("compute-") == compute
        assert [await check(api, fragment) for _ in range(3)] == ["valid"] * 3

        await api.worker("alice", invite=parse_join_link(link).invite)

        assert await check(api, fragment) == "ended"
        assert (await (await api.requester("bob")).post("/v1/invites", {})).status == 403


async def test_check_names_the_problem_of_a_link(tmp_path):
    async with running_api(tmp_path, admission="invite") as api:
        key = api.server.publisher.key_id
        invite, op = new_invite(uses=1, expires_in_s=600)
        expired, expired_op = new_invite(uses=1, expires_in_s=-1)
        await api.server.ledger.call(op)
        await api.server.ledger.call(expired_op)
        states = {
            f"{invite}.{key}": "valid",
            f"{invite}.{key[:-1]}": "damaged",
            f"{invite}.{key}).": "damaged",
            f"{invite}.": "damaged",
            invite[:9]: "damaged",
            f"{invite}.{peer_id_from_seed(bytes(32))}": "other_swarm",
            f".{key}": "no_invite",
            f"{expired}.{key}": "ended",
            f"compute-{invite}.{key}": "ended",
        }

        assert {fragment: await check(api, fragment) for fragment in states} == states


async def test_open_swarm_checks_only_trusted_invites(tmp_path):
    async with running_api(tmp_path) as api:
        key = api.server.publisher.key_id
        trusted, op = new_trusted_invite(expires_in_s=600, is_compute=True)
        await api.server.ledger.call(op)
        assert [await check(api, f"{invite}.{key}") for invite in ("", "compute-", trusted)] == ["valid"] * 3

        await api.worker("alice", invite=trusted)

        assert await check(api, f"{trusted}.{key}") == "ended"


@pytest.mark.slow
@pytest.mark.parametrize(("url", "program"), [("https://root.example", "sh"), ("http://127.0.0.1:1", "swarm-worker")])
async def test_command_prints_one_line_for_computing(tmp_path, capsys, url, program):
    with open_directory(tmp_path / "data"):
        pass
    capsys.readouterr()
    assert await asyncio.to_thread(run, ["invite", "--data", str(tmp_path / "data"), "--url", url, "--compute"]) == 0
    out, err = capsys.readouterr()

    (link,) = out.splitlines()
    _, line, _, allow = err.splitlines()
    assert allow == "  swarm-root code allow NAME"
    words = shlex.split(line)
    assert (words[0], words[-4:]) == (program, [link, "--accept-code", "--crawl", "off"])
    assert parse_join_link(link).invite.startswith("compute-")


@pytest.mark.slow
async def test_invites_of_a_restored_root_are_suspended(tmp_path):
    backup = str(tmp_path / "backup")
    async with running_api(tmp_path / "old", admission="invite") as api:
        invites = [new_invite(uses=1, expires_in_s=600), new_trusted_invite(expires_in_s=600)]
        for _, op in invites:
            await api.server.ledger.call(op)
    assert await asyncio.to_thread(run, ["backup", backup, "--data", str(tmp_path / "old/root")]) == 0
    assert await asyncio.to_thread(run, ["restore", backup, "--data", str(tmp_path / "new/root")]) == 0

    async with running_api(tmp_path / "new", admission="invite") as api:
        key = api.server.publisher.key_id
        assert [await check(api, f"{secret}.{key}") for secret, _ in invites] == ["suspended"] * 2
