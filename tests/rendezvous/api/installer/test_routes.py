"""Each place that shows the line pins the scripts that the root serves."""

from __future__ import annotations

import asyncio
import hashlib
import shlex
from pathlib import Path

import msgspec
import pytest

from harness.api import running_api
from rendezvous.cli import run
from rendezvous.directory import open_directory
from swarm import __version__
from swarm.errors import SwarmError
from swarm.protocol.signing import JoinLink, peer_id_from_seed, sign_settings
from swarm.wire import Settings, decode, encode
from swarm.worker.api.credentials import Membership, save_membership, save_settings
from swarm.worker.upgrade_notice import describe_later_root, fetch_script

pytestmark = pytest.mark.slow


async def fetch_digest(api, path: str) -> str:
    async with api.http.get(api.url + path) as response:
        return hashlib.sha256(await response.read()).hexdigest()


async def test_join_page_and_invite_pin_the_served_scripts(tmp_path: Path, capsys) -> None:
    arguments = ["invite", "--data", str(tmp_path / "data"), "--url", "https://root.example"]
    async with running_api(tmp_path) as api:
        async with api.http.get(f"{api.url}/join") as response:
            page = await response.text()
        digests = [await fetch_digest(api, f"/install.{kind}") for kind in ("sh", "ps1")]
        assert (await api.anyone.get(f"/install/python/{digests[0]}")).status == 404
    with open_directory(tmp_path / "data"):
        pass
    capsys.readouterr()
    assert await asyncio.to_thread(run, arguments) == 0
    out, err = capsys.readouterr()

    (link,) = out.splitlines()
    assert all(digest in page and digest in err for digest in digests)
    assert shlex.split(err.splitlines()[1])[3:] == ["https://root.example", link]


async def test_older_worker_suggests_only_a_line_that_its_swarm_has_signed(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        publisher = api.server.publisher
        settings = decode(bytes(publisher.signed().data), Settings)

        seed = publisher.charter.seed

        async def describe(version: str) -> str | None:
            swarm = msgspec.structs.replace(settings.swarm, versions={"root": version})
            save_settings(tmp_path, encode(sign_settings(seed, encode(msgspec.structs.replace(settings, swarm=swarm)))))
            save_membership(tmp_path, Membership(key_id=peer_id_from_seed(seed), network_id="n", url=api.url))
            return await asyncio.to_thread(describe_later_root, tmp_path, None)

        assert [await describe(version) for version in (__version__, "0.0.1", "$(x)")] == [None, None, None]
        notice = await describe("99.0")
        assert notice.startswith(f"The root runs version 99.0, and this worker {__version__}.\n")
        # The settings claim a later version than the signed script has.
        assert notice.endswith("ask the operator for the line that installs a worker.")

        script = await asyncio.to_thread(fetch_script, JoinLink(url=api.url, key_id=publisher.key_id, invite="x"), None)
        assert (script.version, script.sha256) == (__version__, await fetch_digest(api, "/install.sh"))
        assert script.sha256 in script.line
        assert script.line.endswith(f" '{api.url}' '{api.url}/join#.{publisher.key_id}'")
        with pytest.raises(SwarmError, match="not signed by the swarm's key"):
            await asyncio.to_thread(fetch_script, JoinLink(url=api.url, key_id=peer_id_from_seed(bytes(32))), None)
