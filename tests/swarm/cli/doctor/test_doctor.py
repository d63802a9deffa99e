"""``swarm doctor``, tested against stub roots and Ethereum nodes with specific problems."""

from __future__ import annotations

import contextlib
import json
import secrets
import sqlite3
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import urlsplit

import msgspec
import pytest

from harness.empty_ledger import write_empty_ledger
from harness.free_port import free_port
from harness.sites import certificate
from swarm import __version__
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.protocol.readiness import LEDGER_TIME_HEADER
from swarm.protocol.signing import sign_settings
from swarm.protocol.versions import PROTOCOL_RELEASE
from swarm.wire import EthereumSettings, PeerSettings, Settings, SwarmSettings, encode
from tests.fake_api import answer_challenge

Doctor = Callable[[str | None], tuple[int, list[str]]]
#: The API responses for a requester without jobs or schedules.
CAROL: Mapping[str, object] = {
    "/v1/account": {"owner": "carol", "role": "requester"},
    "/v1/schedules": {"items": []},
    "/v1/jobs": {"items": []},
}
PAYER = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"


@contextlib.contextmanager
def _serve(
    settings: Settings,
    *,
    date: str | None = None,
    balance: str = "0x0",
    responses: Mapping[str, object] | None = None,
    tls: ssl.SSLContext | None = None,
    ledger_ahead_s: float | None = None,
    upgrade: bool | None = None,
) -> Iterator[str]:
    """Serve a stub root with these settings and per-path responses. It also acts as an Ethereum node."""
    body = encode(sign_settings(secrets.token_bytes(32), encode(settings)))

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def date_time_string(self, timestamp: float | None = None) -> str:
            return date or super().date_time_string(timestamp)

        def do_GET(self) -> None:
            path = urlsplit(self.path).path
            if answer := answer_challenge(self.path, self.connection, key="key-of-carol"):
                self._respond(answer[1], status=answer[0])
                return
            if "Upgrade" in self.headers:
                error = {"code": "unauthorized", "message": "no key", "details": {"upgrade": upgrade}}
                self._respond(json.dumps({"error": error}).encode(), status=401)
                return
            data = (responses or {}).get(path, {"status": "ready"})
            self._respond(body if path == "/settings" else json.dumps({"data": data}).encode())

        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["content-length"])))
            result = "0x7a69" if request["method"] == "eth_chainId" else balance
            self._respond(json.dumps({"jsonrpc": "2.0", "id": 1, "result": result}).encode())

        def _respond(self, content: bytes, status: int = 200) -> None:
            self.send_response(status)
            self.send_header("content-length", str(len(content)))
            if ledger_ahead_s is not None:
                self.send_header(LEDGER_TIME_HEADER, f"{time.time() + ledger_ahead_s:.0f}")
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"{'http' if tls is None else 'https'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def _settings(
    *root_urls: str,
    root: str = __version__,
    protocol: str = PROTOCOL_RELEASE,
    ethereum: EthereumSettings | None = None,
    network: str = "one",
) -> Settings:
    swarm = SwarmSettings(
        name=f"swarm-{network}",
        network_id=network,
        rendezvous_tag="tag",
        admission="open",
        roots=(),
        doors=root_urls,
        versions={"root": root, "protocol": protocol},
    )
    return Settings(peer=None, ethereum=ethereum, swarm=swarm, challenge="")


@pytest.fixture
def doctor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Doctor:
    for name in ("HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"):
        monkeypatch.setenv(name, str(tmp_path))

    def call(url: str | None) -> tuple[int, list[str]]:
        code = run(cli, ["doctor", *(["--url", url] if url else [])], program="swarm")
        return code, capsys.readouterr().out.splitlines()

    return call


def _line(lines: list[str], check: str) -> str:
    return next(line for line in lines if line.split()[2] == check)


def test_clock_skew_is_detected(doctor: Doctor) -> None:
    with _serve(_settings(), date="Tue, 01 Jan 2019 00:00:00 GMT") as url:
        code, lines = doctor(url)
    assert code == 1
    assert _line(lines, "clock").startswith("✗ wrong")
    assert "ahead of the root's → enable NTP" in _line(lines, "clock")


@pytest.mark.parametrize(
    ("ahead_s", "expected_code", "finding"),
    [
        (0, 0, "in sync with the root and its ledger"),
        (30 * 86_400, 1, "the ledger's time is 30 d ahead of"),
        (-3 * 3600, 1, "the ledger's time is 3 h behind"),
    ],
)
def test_ledger_time_is_compared(doctor: Doctor, ahead_s: float, expected_code: int, finding: str) -> None:
    with _serve(_settings(), ledger_ahead_s=ahead_s) as url:
        code, lines = doctor(url)
    assert code == expected_code
    assert finding in _line(lines, "clock")


@pytest.mark.parametrize(
    ("root", "protocol", "remedy"),
    [("0.0.7", "1", "upgrade the root"), ("99.0.0", "98.0.0", "upgrade this machine"), ("99.0.0", __version__, None)],
)
def test_version_is_wrong_only_if_the_root_does_not_admit_it(
    doctor: Doctor, root: str, protocol: str, remedy: str | None
) -> None:
    with _serve(_settings(root=root, protocol=protocol)) as url:
        code, lines = doctor(url)
    assert f"the root runs {root}" in _line(lines, "version")
    assert _line(lines, "version").startswith("✓ ok") == (code == 0) == (remedy is None)
    assert (remedy or "") in _line(lines, "version")


def test_open_admission_is_a_warning_only_on_a_public_url(doctor: Doctor, monkeypatch: pytest.MonkeyPatch) -> None:
    with _serve(_settings()) as url:
        assert not [line for line in doctor(url)[1] if "admission" in line]
        monkeypatch.setenv("http_proxy", url)  # gives the server a public name without DNS
        monkeypatch.setenv("SWARM_PLAIN_HTTP", "on")
        code, lines = doctor("http://root.test")
    assert code == 0
    assert _line(lines, "admission").startswith("! warning")
    assert "anyone who can reach http://root.test can join" in _line(lines, "admission")


def test_unreachable_or_foreign_public_url_fails(doctor: Doctor) -> None:
    closed_url = f"http://127.0.0.1:{free_port()}"
    with _serve(_settings(network="two")) as other:
        for wrong, expected in ((closed_url, "nothing listens on port"), (other, "another swarm, swarm-two")):
            with _serve(_settings(wrong)) as url:
                code, lines = doctor(url)
            assert code == 1
            assert lines[-1].startswith("✗ wrong    public URL")
            assert expected in lines[-1]
            assert "--public-url" in lines[-1]


def test_readable_profile_warns_and_remote_text_is_sanitised(
    doctor: Doctor, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    profile = tmp_path / "profile.json"
    monkeypatch.setenv("SWARM_PROFILE", str(profile))
    named = _settings(network="\x1b[2J\none")
    with _serve(named, responses=CAROL) as url:
        profile.write_text(json.dumps({"url": url, "key": "key-of-carol"}))
        profile.chmod(0o644)
        _, lines = doctor(url)
    assert _line(lines, "login").endswith(f"→ chmod 600 {profile}")
    assert _line(lines, "API").endswith(r"(swarm swarm-\u001b[2J\none)")


@pytest.mark.slow
def test_stopped_root_is_not_contacted_if_logged_in_elsewhere(
    doctor: Doctor, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    old = tmp_path / "task-swarm" / "root"
    old.mkdir(parents=True)
    closed_url = f"http://127.0.0.1:{free_port()}"
    (old / "swarm.json").write_text(json.dumps({"network_id": "old", "name": "old", "url": closed_url}))
    with _serve(_settings(), responses=CAROL) as url:
        monkeypatch.setenv("SWARM_URL", url)
        monkeypatch.setenv("SWARM_KEY", "key-of-carol")
        code, lines = doctor(None)
    assert code == 0
    assert _line(lines, "root").startswith("! warning")
    assert closed_url not in "".join(lines)

    monkeypatch.delenv("SWARM_URL")
    monkeypatch.delenv("SWARM_KEY")
    code, lines = doctor(None)
    assert (code, closed_url in _line(lines, "API")) == (1, True)


@pytest.mark.slow
def test_stopped_root_reports_task_counts(tmp_path: Path, capsys: pytest.CaptureFixture[str], doctor: Doctor) -> None:
    del doctor  # needed only for its isolated directories
    (tmp_path / "swarm.json").write_text(json.dumps({"network_id": "one", "name": "one"}))
    ledger = tmp_path / "ledger.sqlite"
    write_empty_ledger(ledger)
    with contextlib.closing(sqlite3.connect(ledger)) as written, written:
        written.execute("INSERT INTO status_counts (status, tasks) VALUES ('pending', 7), ('completed', 5)")
    run(cli, ["doctor", "--data", str(tmp_path)], program="swarm")
    assert "7 unfinished and 5 finished tasks" in _line(capsys.readouterr().out.splitlines(), "ledger")

    ledger.write_bytes(b"no database" * 100)
    assert run(cli, ["doctor", "--data", str(tmp_path)], program="swarm") == 1
    assert _line(capsys.readouterr().out.splitlines(), "ledger").startswith("✗ wrong")


@pytest.mark.slow
def test_each_peer_has_a_discovery_method(tmp_path: Path, capsys: pytest.CaptureFixture[str], doctor: Doctor) -> None:
    del doctor  # needed only for its isolated directories
    (tmp_path / "swarm.json").write_text(json.dumps({"network_id": "one", "name": "one"}))
    methods = ("dht", "dht", "inbound", "known")
    peers = [{"id": str(n) * 52, "addrs": [], "found_by": method} for n, method in enumerate(methods)]
    (tmp_path / "peers.json").write_text(json.dumps(peers))

    run(cli, ["doctor", "--data", str(tmp_path)], program="swarm")

    output = " ".join(capsys.readouterr().out.split())
    assert "4 discovered: 2 by the DHT, 1 from an earlier run, 1 by an incoming connection" in output


def test_peer_port_is_checked(doctor: Doctor) -> None:
    with _serve(_settings()) as other:
        for port, expected in ((other.rpartition(":")[2], "✓ ok"), (free_port(), "! warning")):
            addrs = (f"/ip4/127.0.0.1/tcp/{port}/p2p/12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo",)
            peer = PeerSettings(id="12D3KooW", addrs=addrs, ipfs=None, topic="tasks")
            with _serve(msgspec.structs.replace(_settings(), peer=peer), upgrade=False) as url:
                code, lines = doctor(url)
            assert code == 0
            assert lines[-1].startswith(expected)
            assert f"127.0.0.1:{port}" in lines[-1]


@pytest.mark.parametrize(
    ("upgrade", "expected"),
    [
        (True, "✓ ok       peer port    not needed: gossip is available through a WebSocket on the API port\n"),
        (None, "which could not be tested from here"),
        (False, "! warning  peer port    no gossip: the root's libp2p port is unreachable, and a proxy drops"),
    ],
)
def test_closed_peer_port_is_a_problem_only_without_a_websocket(
    doctor: Doctor, upgrade: bool | None, expected: str
) -> None:
    addrs = ("/ip4/127.0.0.1/udp/1/quic-v1", "/ip4/127.0.0.1/tcp/99999", f"/dns4/localhost/tcp/{free_port()}")
    peer = PeerSettings(id="12D3KooW", addrs=addrs, ipfs=None, topic="tasks")
    with _serve(msgspec.structs.replace(_settings(), peer=peer), upgrade=upgrade) as url:
        code, lines = doctor(url)
    assert code == 0
    assert expected in f"{lines[-1]}\n"
    assert any(line.startswith("! warning  websocket") for line in lines) == (upgrade is False)


def test_chain_id_and_gas_balance_are_checked(doctor: Doctor) -> None:
    with _serve(_settings(), balance="0xde0b6b3a7640000") as rich, _serve(_settings()) as poor:
        for node, chain_id, expected in (
            (rich, 31337, "✓ ok       chain"),
            (rich, 1, "is on chain 31337, not 1 → "),
            (poor, 31337, f"{PAYER} has no ether for gas → "),
        ):
            ethereum = EthereumSettings(network="test", chain_id=chain_id, contract=PAYER, payer=PAYER, rpc=node)
            with _serve(_settings(ethereum=ethereum)) as url:
                code, lines = doctor(url)
            assert expected in _line(lines, "chain")
            assert code == (0 if "✓" in expected else 1)


def test_dns_failure_and_foreign_server_are_distinguished(doctor: Doctor) -> None:
    code, lines = doctor("http://root.invalid")
    assert (code, lines[0][:14]) == (1, "✗ wrong    dns")
    with _serve(_settings()) as url:
        code, lines = doctor(f"{url}/elsewhere")
    assert code == 1
    assert "is not a swarm root" in lines[0]


def test_failed_schedule_and_spent_allowance_are_reported(doctor: Doctor, monkeypatch: pytest.MonkeyPatch) -> None:
    chain = {"network": "test", "chain_id": 1, "contract": PAYER}
    account = {"owner": "carol", "role": "requester", "allowance_wei": "5", "spent_wei": "5"}
    schedule = {
        "id": "1", "name": "prices", "owner": "carol", "cron": "@daily", "timezone": "UTC", "after_downtime": "once",
        "overlap": "skip", "created_at": 0, "last_run": {"due_at": 1, "at": 1, "reason": "bad_url", "detail": "no URL"},
    }  # fmt: skip
    responses = {
        **CAROL,
        "/v1/account": {**account, "ethereum": chain, "base_fee_wei": "1"},
        "/v1/schedules": {"items": [schedule]},
    }
    with _serve(_settings(), responses=responses) as url:
        monkeypatch.setenv("SWARM_URL", url)
        monkeypatch.setenv("SWARM_KEY", "key-of-carol")
        code, lines = doctor(url)
    assert code == 1
    assert "prices failed to start: no URL → fix the cause, then run: swarm schedule run" in _line(lines, "schedule")
    assert "swarm-root keys allowance carol +AMOUNT" in _line(lines, "payments")
    assert _line(lines, "jobs").startswith("✓ ok")


def test_untrusted_certificate_fails_and_expiring_one_warns(
    doctor: Doctor, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    tls, _ = certificate(tmp_path, "127.0.0.1")
    with _serve(_settings(), tls=tls) as url:
        code, lines = doctor(url)
        assert (code, lines[0][:14]) == (1, "✗ wrong    tls")
        assert "--ca-file" in lines[0]

        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "certificate.pem"))
        code, lines = doctor(url)
        assert code == 0
        assert _line(lines, "tls").startswith("! warning")
        assert "expires in 24 h" in _line(lines, "tls")
