"""Tests for the ``swarm-root`` process: startup, shutdown, files, commands and errors."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import ssl
import stat
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import attrs
import pytest

from harness import preloaded
from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.services.postgres import Postgres
from rendezvous.directory import find_directory
from rendezvous.settings import RootSettings
from swarm.cli.doctor.plan import plan
from swarm.client.http import ApiHttp
from swarm.client.profile import read_profile
from swarm.protocol.signing import parse_join_link, verify_settings
from swarm.queue.api_queue import open_api_queue
from swarm.system.net.bind import Bind


@attrs.frozen
class CommandResult:
    code: int
    out: str
    err: str


async def run(home: Path, *arguments: str) -> CommandResult:
    result = preloaded.run("swarm-root", *arguments, env={"XDG_CONFIG_HOME": str(home / "config")})
    return CommandResult(result.returncode, result.stdout, result.stderr)


@attrs.define
class RunningRoot:
    process: preloaded.Process
    ready: dict[str, Any]
    log: Path

    async def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        self.process.send_signal(number)
        return self.process.wait(TEST_TIMEOUT_S)


@contextlib.asynccontextmanager
async def root(home: Path, *arguments: str) -> AsyncIterator[RunningRoot]:
    ready_file, log = home / "ready.json", home / "root.log"
    ready_file.unlink(missing_ok=True)
    with log.open("ab") as sink:
        process = preloaded.Process(
            "swarm-root",
            ["run", "--data", str(home / "data"), "--ready-file", str(ready_file), *arguments],
            out=sink.fileno(),
            err=sink.fileno(),
            env={**os.environ, "XDG_CONFIG_HOME": str(home / "config")},
        )
    try:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while not ready_file.exists():
                assert process.poll() is None, log.read_text()
                await asyncio.sleep(0.02)
        yield RunningRoot(process, json.loads(ready_file.read_text()), log)
    finally:
        process.kill()
        process.wait(TEST_TIMEOUT_S)


async def settings_of(ready: dict[str, Any]) -> bytes:
    async with aiohttp.ClientSession() as http, http.get(f"{ready['door']}/settings") as response:
        return await response.read()


async def test_root_starts_writes_ready_file_and_stops_cleanly(tmp_path: Path) -> None:
    bind = f"127.0.0.1:{free_port()}"
    async with root(tmp_path, "--bind", bind, "--p2p", "off") as running:
        link = parse_join_link(running.ready["join_link"])
        assert (link.url, running.ready["peer_id"]) == (f"http://{bind}", None)
        settings, _ = verify_settings(await settings_of(running.ready), key_id=link.key_id)
        assert (settings.peer, settings.swarm.admission) == (None, "invite")
        assert link.invite is not None

        key_file = tmp_path / "data" / "operator.key"
        assert running.ready["operator_key_file"] == str(key_file)
        profile = tmp_path / "config" / "swarm" / "profile.json"
        assert json.loads(profile.read_text()) == {"url": f"http://{bind}", "key": key_file.read_text().strip()}
        for private in (key_file, profile, tmp_path / "data" / "swarm.key", tmp_path / "ready.json"):
            assert stat.S_IMODE(private.stat().st_mode) == 0o600, private
        assert await running.stop() == 0
    output = running.log.read_text()
    assert "Traceback" not in output
    assert '"root_stopped"' in output


async def test_root_keeps_existing_login_and_prints_hint(tmp_path: Path) -> None:
    profile = tmp_path / "config" / "swarm" / "profile.json"
    profile.parent.mkdir(parents=True)
    profile.write_text('{"url": "http://root.example", "key": "another"}')
    async with root(tmp_path, "--bind", f"127.0.0.1:{free_port()}", "--p2p", "off") as running:
        login = f"swarm login {running.ready['door']} --key-file {running.ready['operator_key_file']}"
        assert f"to use this root, run: {login}" in running.log.read_text()
        assert await running.stop() == 0
    assert json.loads(profile.read_text())["key"] == "another"


@pytest.mark.slow
async def test_root_prints_login_hint_after_its_url_changes(tmp_path: Path) -> None:
    options = ("--bind", f"127.0.0.1:{free_port()}", "--p2p", "off")
    async with root(tmp_path, *options) as running:
        assert await running.stop() == 0
    async with root(tmp_path, *options, "--public-url", "https://root.example/swarm") as running:
        assert "to update it" not in running.log.read_text()  # the login uses loopback
    bind = f"127.0.0.1:{free_port()}"
    async with root(tmp_path, "--bind", bind, "--p2p", "off", "--public-url", "https://root.example") as running:
        assert f"to update it, run: swarm login http://{bind} --key-file" in running.log.read_text()


async def test_second_signal_forces_exit_when_database_hangs(
    tmp_path: Path, postgres: Postgres, postgres_database: str
) -> None:
    options = ("--bind", f"127.0.0.1:{free_port()}", "--p2p", "off", "--ledger", postgres_database)
    async with root(tmp_path, *options) as running:
        with postgres.frozen(postgres_database):
            async with asyncio.timeout(TEST_TIMEOUT_S):
                while running.process.poll() is None:
                    running.process.send_signal(signal.SIGTERM)
                    await asyncio.sleep(0.1)
        assert running.process.returncode == 128 + signal.SIGTERM
    assert "stopping; press Ctrl-C again to exit immediately" in running.log.read_text()


async def test_shutdown_disconnects_from_hung_database(
    tmp_path: Path, postgres: Postgres, postgres_database: str
) -> None:
    options = ("--bind", f"127.0.0.1:{free_port()}", "--p2p", "off", "--ledger", postgres_database)
    async with root(tmp_path, *options) as running:
        with postgres.frozen(postgres_database):
            async with asyncio.timeout(TEST_TIMEOUT_S):
                while '"ledger_unavailable"' not in running.log.read_text():  # noqa: ASYNC110 -- polls another process's log
                    await asyncio.sleep(0.1)
            assert await running.stop() == 0
    output = running.log.read_text()
    assert '"ledger_hung_up"' in output
    assert '"root_stopped"' in output
    assert "Traceback" not in output


@pytest.mark.slow
async def test_root_publishes_peer_addresses_and_reuses_port(tmp_path: Path) -> None:
    bind = f"127.0.0.1:{free_port()}"
    addresses = []
    for _ in range(2):
        async with root(tmp_path, "--bind", bind, "--mdns", "off") as running:
            settings, key = verify_settings(await settings_of(running.ready), key_id=None)
            assert settings.peer is not None
            assert running.ready["peer_id"] == settings.peer.id == key
            assert settings.peer.ipfs == f"/ip4/127.0.0.1/tcp/{bind.rpartition(':')[2]}/http"
            assert settings.peer.topic == f"/swarm/{settings.swarm.network_id}/tasks/1"
            addresses.append(settings.peer.addrs)
            started = time.monotonic()
            assert await running.stop(signal.SIGINT) == 0
            assert time.monotonic() - started < 10
    assert addresses[0] == addresses[1]
    assert addresses[0][0].startswith("/ip4/127.0.0.1/tcp/")
    assert "Traceback" not in running.log.read_text()


@pytest.mark.slow
async def test_port_zero_is_replaced_by_actual_port(tmp_path: Path) -> None:
    options = ("--bind", "127.0.0.1:0", "--p2p-listen", "/ip4/127.0.0.1/tcp/0", "--mdns", "off")
    async with root(tmp_path, *options) as running:
        settings, _ = verify_settings(await settings_of(running.ready), key_id=None)
        door = running.ready["door"]
        assert parse_join_link(running.ready["join_link"]).url == door
        assert settings.swarm.doors == (door,)
        assert settings.peer is not None
        assert settings.peer.ipfs == f"/ip4/127.0.0.1/tcp/{door.rpartition(':')[2]}/http"
        invited = await run(tmp_path, "invite", "--data", str(tmp_path / "data"))
        profile = json.loads((tmp_path / "config" / "swarm" / "profile.json").read_text())
        urls = (door, *settings.peer.addrs, invited.out.partition("#")[0], profile["url"])
    assert profile["url"] == door
    assert invited.out.startswith(f"{door}/join#")
    assert len(urls) == 4
    for address in urls:
        assert not re.search(r"(:|/tcp/)0\b", address), address


@pytest.mark.slow
async def test_invite_requires_the_roots_ledger(tmp_path: Path) -> None:
    elsewhere, data = str(tmp_path / "elsewhere.sqlite"), str(tmp_path / "data")
    async with root(tmp_path, "--bind", f"127.0.0.1:{free_port()}", "--p2p", "off", "--ledger", elsewhere):
        rejected = await run(tmp_path, "invite", "--data", data)
        assert (rejected.code, rejected.out) == (2, "")
        assert "pass the same --ledger" in rejected.err
        assert (await run(tmp_path, "invite", "--data", data, "--ledger", elsewhere)).code == 0


async def test_a_second_root_on_the_same_directory_is_refused(tmp_path: Path) -> None:
    async with root(tmp_path, "--bind", f"127.0.0.1:{free_port()}", "--p2p", "off"):
        second = await run(tmp_path, "run", "--data", str(tmp_path / "data"), "--p2p", "off")
    assert second.code == 6
    assert second.err.startswith("error: ")
    assert "Traceback" not in second.err


@pytest.mark.slow
async def test_port_in_use_error_has_hint(tmp_path: Path) -> None:
    port = free_port()
    async with root(tmp_path, "--bind", f"127.0.0.1:{port}", "--p2p", "off"):
        other = await run(tmp_path, "run", "--data", str(tmp_path / "other"), "--bind", f"127.0.0.1:{port}")
    assert other.code == 2
    assert not (tmp_path / "other").exists(), "nothing should be created"
    assert f"127.0.0.1:{port}" in other.err
    assert "--bind" in other.err
    assert "Traceback" not in other.err


async def test_peer_listen_error_names_address(tmp_path: Path) -> None:
    result = await run(tmp_path, "run", "--data", str(tmp_path / "data"), "--bind", f"127.0.0.1:{free_port()}",
                    "--p2p-listen", "/ip4/192.0.2.1/tcp/4001")  # fmt: skip
    assert result.code == 2
    assert "192.0.2.1" in result.err
    assert "Traceback" not in result.err


def certificate(directory: Path) -> tuple[Path, Path]:
    """Create a self-signed certificate for 127.0.0.1 and its key."""
    import datetime
    import ipaddress

    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "root")])
    now = datetime.datetime.now(datetime.UTC)
    cert = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    cert_file, key_file = directory / "cert.pem", directory / "key.pem"
    cert_file.write_bytes(cert.public_bytes(serialization.Encoding.PEM))
    key_file.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return cert_file, key_file


@pytest.mark.slow
async def test_root_serves_tls_and_loads_a_renewed_certificate(tmp_path: Path) -> None:
    cert, key = certificate(tmp_path)
    bind = f"127.0.0.1:{free_port()}"

    async def check_health(trusted: ssl.SSLContext) -> None:
        async with aiohttp.ClientSession() as http, http.get(f"https://{bind}/healthz", ssl=trusted) as response:
            assert response.status == 200

    async with root(
        tmp_path, "--bind", bind, "--p2p", "off", "--tls-cert", str(cert), "--tls-key", str(key)
    ) as running:
        assert running.ready["door"] == f"https://{bind}"
        trusts_first = ssl.create_default_context(cafile=cert)
        await check_health(trusts_first)

        (tmp_path / "renewed").mkdir()
        new_cert, new_key = certificate(tmp_path / "renewed")
        cert.write_bytes(new_cert.read_bytes())
        await check_health(trusts_first)  # the key does not match yet
        key.unlink()
        await check_health(trusts_first)
        key.symlink_to(new_key)
        await check_health(ssl.create_default_context(cafile=new_cert))


@pytest.mark.slow
async def test_root_with_its_own_certificate_gives_out_its_key_id(tmp_path: Path) -> None:
    bind = f"127.0.0.1:{free_port()}"
    async with root(tmp_path, "--bind", bind, "--p2p", "off", "--tls") as running:
        key_id = parse_join_link(running.ready["join_link"]).key_id
        profile = read_profile({"XDG_CONFIG_HOME": str(tmp_path / "config")})
        assert profile.url == f"https://{bind}#{key_id}"
        with ApiHttp(profile.url, None) as api:
            settings, _ = verify_settings(api.send("GET", "/settings"), key_id=key_id)
            assert settings.swarm.self_certified
            assert f"swarm login 'URL#{key_id}'" in api.send("GET", "/").decode()
        with open_api_queue(running.ready["join_link"], key=None, worker=tmp_path / "worker", kinds=["noop"]):
            pass
        for name in ("data", "worker"):
            checks = plan(None, tmp_path / name, None, {})
            findings = {finding.check: finding for check in checks.values() for finding in check()}
            assert findings["tls"].says.endswith(f"signed by the swarm key {key_id}")
            assert findings["key"].verdict == "ok"
    added = await run(tmp_path, "keys", "add", "requester", "alice", "--data", str(tmp_path / "data"))
    assert f"swarm login '{profile.url}'" in added.err


async def test_public_bind_is_encrypted_and_requires_an_invite(tmp_path: Path) -> None:
    result = await run(tmp_path, "run", "--data", str(tmp_path / "data"), "--bind", "192.0.2.1:8765", "--p2p", "off")
    assert "--bind" in result.err  # this machine doesn't have that address
    settings = RootSettings(bind=Bind(host="192.0.2.1", port=8765))
    assert (settings.url, settings.effective_admission) == ("https://192.0.2.1:8765", "invite")


def test_a_root_on_loopback_requires_an_invite_by_default() -> None:
    assert RootSettings().effective_admission == "invite"
    assert RootSettings(admission="open").effective_admission == "open"


@pytest.mark.parametrize(
    ("host", "hosts"),
    [
        ("127.0.0.1", {"127.0.0.1", "localhost"}),
        ("::1", {"[::1]", "localhost"}),
        ("0.0.0.0", {"127.0.0.1", "localhost"}),  # noqa: S104 -- nothing is bound
        ("192.0.2.1", set()),
    ],
)
def test_local_urls_are_those_on_which_the_root_itself_listens(host: str, hosts: set[str]) -> None:
    settings = RootSettings(bind=Bind(host=host, port=8765), public_url="https://root.example")
    schemes = ["http"] if settings.bind.is_loopback else ["http", "https"]
    assert settings.local_urls == {f"{scheme}://{name}:8765" for scheme in schemes for name in hosts}


def test_a_root_behind_a_reverse_proxy_does_not_advertise_its_loopback_node() -> None:
    assert RootSettings(rpc="http://127.0.0.1:8545", public_url="https://root.example").advertised_rpc is None


def test_sharing_listens_on_all_interfaces_and_keeps_an_explicit_url() -> None:
    shared = RootSettings(bind=Bind(host="127.0.0.1", port=9000), public_url="http://root.test:9000").with_sharing()
    assert (str(shared.bind), shared.url) == ("0.0.0.0:9000", "https://root.test:9000")
    assert shared.effective_admission == "invite"


@pytest.mark.parametrize(
    ("host", "public_url", "is_missing"),
    [
        ("0.0.0.0", None, True),  # noqa: S104 -- nothing is bound
        ("::", "http://localhost:8765", True),
        ("0.0.0.0", "https://root.example", False),  # noqa: S104
        ("192.0.2.1", None, False),
        ("127.0.0.1", None, False),
    ],
)
def test_missing_public_url_is_detected(host: str, public_url: str | None, is_missing: bool) -> None:
    assert RootSettings(bind=Bind(host=host, port=8765), public_url=public_url).lacks_public_url is is_missing


async def test_existing_profile_is_not_overwritten(tmp_path: Path) -> None:
    profile = tmp_path / "config" / "swarm" / "profile.json"
    profile.parent.mkdir(parents=True)
    profile.write_text("mine")
    async with root(tmp_path, "--bind", f"127.0.0.1:{free_port()}", "--p2p", "off"):
        assert profile.read_text() == "mine"


@pytest.mark.slow
async def test_invites_and_keys_can_be_managed_while_root_runs(tmp_path: Path) -> None:
    data = str(tmp_path / "data")
    async with (
        root(tmp_path, "--bind", f"127.0.0.1:{free_port()}", "--p2p", "off", "--admission", "invite") as running,
        aiohttp.ClientSession() as http,
    ):
        invitation = await run(tmp_path, "invite", "--data", data)
        link = parse_join_link(invitation.out.strip())
        assert link.url == running.ready["door"]
        assert link.invite is not None
        assert invitation.err == (
            "warning: this link works only on this machine: run the root with --share or --public-url, or pass --url\n"
        )
        elsewhere = await run(tmp_path, "invite", "--url", "https://root.example", "--data", data)
        assert elsewhere.out.startswith("https://root.example/join#")
        assert elsewhere.err.startswith("To install")
        assert elsewhere.err.count(f"'{elsewhere.out.strip()}'") == 2  # the lines for sh and PowerShell
        assert parse_join_link(running.ready["join_link"]).invite not in {None, link.invite}

        first = await run(tmp_path, "keys", "add", "requester", "carol", "--data", data)
        assert first.err == f"created a key for requester carol in {data}; it will not be shown again\n"
        second = await run(tmp_path, "keys", "add", "requester", "carol", "--allowance", "1eth", "--data", data)
        assert second.err.splitlines()[1:] == ["the previous key of requester carol is revoked"]
        key = second.out.strip()
        tasks = f"{running.ready['door']}/v1/tasks"
        async with http.get(tasks, headers={"Authorization": f"Bearer {key}"}) as response:
            assert response.status == 200
        assert "requester\tcarol\tactive" in (await run(tmp_path, "keys", "list", "--data", data)).out
        revoked = await run(tmp_path, "keys", "revoke", "carol", "--data", data)
        assert (revoked.code, revoked.out) == (0, f"keys revoked for carol in {data}: 1\n")
        async with asyncio.timeout(TEST_TIMEOUT_S):  # keys are cached for up to 5 s
            while True:
                async with http.get(tasks, headers={"Authorization": f"Bearer {key}"}) as response:
                    if response.status == 401:
                        assert (await response.json())["error"]["code"] == "key_revoked"
                        break
                await asyncio.sleep(0.1)


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (("run", "--bnd", "x"), 2, "--bind"),
        (("run", "--bind", "nowhere"), 2, "127.0.0.1:8765"),
        (("run", "--tls-cert", "x.pem"), 2, "--tls-key"),
        (("run", "--tls", "--tls-cert", "x.pem", "--tls-key", "y.pem"), 2, "omit --tls"),
        (("run", "--tls", "off", "--public-url", "http://root.example"), 2, "export SWARM_PLAIN_HTTP=on"),
        (("run", "--trusted-proxy", "10.0.0.1", "--public-url", "http://root.example"), 2, "SWARM_PLAIN_HTTP=on"),
        (("run", "--allow", "0x" + "0" * 40), 2, "--admission allowlist"),
        (("run", "--admission", "closed"), 2, "invite"),
        (("keys", "list"), 2, "swarm-root init"),
        (("invite", "--uses", "0"), 2, "--help"),
        (("gc", "--min-age", "soon"), 2, "a duration"),
    ],
)
async def test_usage_errors_have_hint_and_no_traceback(
    tmp_path: Path, arguments: tuple[str, ...], code: int, expected: str
) -> None:
    result = await run(tmp_path, *arguments, "--data", str(tmp_path / "data"))
    assert result.code == code
    assert result.err.startswith("error: ")
    assert expected in result.err
    assert "Traceback" not in result.err


async def test_unknown_environment_variable_suggests_closest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_ROOT_BNID", "127.0.0.1:1")
    result = await run(tmp_path, "init", "--data", str(tmp_path / "data"))
    assert result.code == 2
    assert "SWARM_ROOT_BIND" in result.err


async def test_init_is_idempotent_and_fails_if_key_is_lost(tmp_path: Path) -> None:
    data = tmp_path / "data"
    assert (await run(tmp_path, "init", "--data", str(data), "--name", "ours")).code == 0
    first = find_directory(data)
    assert (await run(tmp_path, "init", "--data", str(data))).code == 0
    assert find_directory(data) == first
    assert first.swarm.name == "ours"

    (data / "swarm.key").unlink()
    lost = await run(tmp_path, "init", "--data", str(data))
    assert lost.code == 2
    assert "swarm.key" in lost.err


@pytest.mark.slow
def test_help_imports_nothing_slow() -> None:
    program = (
        "import sys; from rendezvous.cli import main; sys.argv = ['swarm-root', 'run', '--help']\n"
        "try: main()\n"
        "finally: print({'aiohttp', 'libp2p', 'sqlalchemy', 'trio', 'web3'} & set(sys.modules), file=sys.stderr)"
    )
    result = subprocess.run([sys.executable, "-c", program], check=False, capture_output=True, text=True)

    assert result.stderr.strip() == "set()"


@pytest.mark.slow
async def test_metrics_bind_option(tmp_path: Path) -> None:
    port = free_port()
    options = ("--bind", f"127.0.0.1:{free_port()}", "--p2p", "off", "--metrics-bind", f"127.0.0.1:{port}")
    async with (
        root(tmp_path, *options) as running,
        aiohttp.ClientSession() as http,
        http.get(f"http://127.0.0.1:{port}/metrics") as response,
    ):
        assert "swarm_ledger_up 1" in await response.text()
        assert await running.stop() == 0
    invalid = await run(tmp_path, "run", "--data", str(tmp_path / "data"), *options[:4], "--metrics-bind", "nowhere")
    assert (invalid.code, "an address and a port, such as" in invalid.err) == (2, True)
