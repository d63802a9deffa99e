"""Tests of the operator commands against a running root."""

from __future__ import annotations

import asyncio
import hashlib
import json
import ssl
from pathlib import Path

import pytest

from harness.free_port import free_port
from swarm import __version__
from swarm.client import Client
from swarm.protocol.signing import peer_id_from_seed
from tests.fake_api import FakeApi
from tests.rendezvous.test_root import certificate, root, run

UNKNOWN_TASK = "0" * 36


@pytest.mark.slow
async def test_commands_call_the_root_and_print_results(tmp_path: Path) -> None:
    data = str(tmp_path / "data")
    async with root(tmp_path, "--bind", f"127.0.0.1:{free_port()}", "--p2p", "off") as running:
        await run(tmp_path, "keys", "add", "requester", "carol", "--data", data)
        revoked = await run(tmp_path, "revoke", "carol", "--why", "left the team", "--data", data)
        assert (revoked.code, revoked.out) == (0, "keys revoked: 1; sessions closed: 0; tasks requeued: 0\n")
        history = await run(tmp_path, "history", "--data", data)
        assert history.out.strip().split("\t")[1:] == ["operator", "revoked", "carol", "left the team"]

        paused = await run(tmp_path, "pause", "--host", "Example.com", "--why", "its owner called", "--data", data)
        assert paused.out == "paused: host example.com; to resume, run: swarm-root resume --host example.com\n"
        resumed = await run(tmp_path, "resume", "--host", "example.com", "--data", data)
        assert resumed.out == "resumed: host example.com\n"
        pinned = await run(tmp_path, "approve-version", "worker", __version__, "--why", "x", "--data", data)
        assert pinned.out == f"worker: only {__version__}\n"
        assert pinned.err == ""
        rules = await run(tmp_path, "rules", "--data", data)
        assert rules.out == f"version\tworker {__version__}\t\toperator\t\n"
        mistyped = await run(tmp_path, "approve-version", "wrker", __version__, "--why", "x", "--data", data)
        assert mistyped.err == "warning: no live worker runs wrker; names that can be pinned: worker\n"
        https = running.ready["door"].replace("http://", "https://")
        plain = await run(tmp_path, "history", "--url", https, "--key-file", running.ready["operator_key_file"])
        assert (plain.code, plain.err.splitlines()) == (
            3,
            [f"error: {https}: the server uses plain HTTP, not HTTPS", f"       try {running.ready['door']}"],
        )
        unknown_worker = await run(tmp_path, "quarantine", "0x0", "example.com", "--why", "x", "--data", data)
        assert (unknown_worker.code, unknown_worker.err.partition(":")[0]) == (1, "error")

        lines = tmp_path / "lines.jsonl"
        task = {"kind": "fetch", "urls": ["http://two.example/"], "meta": {"name": "thé\u200e"}}
        lines.write_text(f"http://one.example/\n{{\n{json.dumps(task)}\n")
        imported = await run(tmp_path, "queue", "import", str(lines), "--data", data)
        assert (imported.code, imported.out) == (1, "2 tasks created, 0 already existed, 1 lines rejected\n")
        assert imported.err.startswith("line 2: bad_request: ")
        summary = await run(tmp_path, "queue", "show", "--data", data)
        assert {"pending\t2", "one.example\t1", "two.example\t1"} <= set(summary.out.splitlines())
        exported = await run(tmp_path, "queue", "export", "--data", data)
        assert [json.loads(line)["urls"] for line in exported.out.splitlines()] == [
            ["http://one.example/"], ["http://two.example/"]
        ]  # fmt: skip
        assert "thé\u200e" in exported.out
        assert exported.err.startswith("Exported 1 job.\nAfter the import, cancel")
        for text, code, message in (
            ("", 0, "the file is empty"),
            (json.dumps(task, indent=2), 2, "one JSON object per line"),
            ('{"kind": "noop", "reward_wei": "1"}\n' * 3, 1, "restart it with --rpc"),
        ):
            lines.write_text(text)
            imported = await run(tmp_path, "queue", "import", str(lines), "--data", data)
            assert (imported.code, imported.err.count(message)) == (code, 1)

        alerts = await run(tmp_path, "alerts", "--data", data)
        assert (alerts.out, alerts.err) == ("", "No active alerts.\n")

        failed = await run(tmp_path, "fail", UNKNOWN_TASK, "--why", "a test", "--data", data)
        assert (failed.code, failed.out) == (1, f"{UNKNOWN_TASK}\tnot_found: task {UNKNOWN_TASK} not found\n")
        admitted = await run(
            tmp_path,
            *("admit", "carol", "--why", "came back", "--url", running.ready["door"]),
            *("--key-file", running.ready["operator_key_file"]),
        )
        assert admitted.code == 0, admitted.err

        api = FakeApi()
        with api.served() as other_url:
            rejected = await run(tmp_path, "history", "--url", other_url, "--data", data)
        assert (rejected.code, api.requests) == (2, [])
        assert f"no key for {other_url}:" in rejected.err
        assert f"is for {running.ready['door']}; nothing was sent" in rejected.err
        same = await run(tmp_path, "history", "--url", f"{running.ready['door']}/", "--data", data)
        assert same.code == 0

    unreachable = await run(tmp_path, "history", "--data", data)
    assert unreachable.code == 3
    assert "check that the root is running" in unreachable.err


@pytest.mark.slow
async def test_system_ca_certificates_are_trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cert, key = certificate(tmp_path)
    tls = ("--tls-cert", str(cert), "--tls-key", str(key))
    async with root(tmp_path, "--bind", f"127.0.0.1:{free_port()}", "--p2p", "off", *tls) as running:
        data = str(tmp_path / "data")
        untrusted = await run(tmp_path, "queue", "show", "--data", data)
        assert (untrusted.code, "certificate" in untrusted.err) == (3, True), untrusted.err

        monkeypatch.setenv("SSL_CERT_FILE", str(cert))  # overrides OpenSSL's system store
        summary = await run(tmp_path, "queue", "show", "--data", data)
        assert (summary.code, summary.err) == (0, "")
        exported = await run(tmp_path, "queue", "export", "--data", data)
        assert (exported.code, exported.err) == (0, "Exported 0 jobs.\n")
        key_file = running.ready["operator_key_file"]

        def read_mode() -> str:
            with Client(running.ready["door"], Path(key_file).read_text().strip()) as client:
                return str(client.status()["mode"])

        assert await asyncio.to_thread(read_mode) == "ask"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("revoke", "carol"), "--why"),
        (("fail", "--why", "x"), "TASK"),
        (("history",), "swarm-root init"),
    ],
)
async def test_usage_error_includes_hint(tmp_path: Path, arguments: tuple[str, ...], message: str) -> None:
    result = await run(tmp_path, *arguments, "--data", str(tmp_path / "data"))
    assert result.code == 2
    assert result.err.startswith("error: ")
    assert message in result.err


@pytest.mark.slow
async def test_commands_verify_the_roots_own_certificate(tmp_path: Path) -> None:
    data = str(tmp_path / "data")
    port = free_port()
    options = ("--bind", f"127.0.0.1:{port}", "--p2p", "off")
    async with root(tmp_path, *options, "--tls") as running:
        assert running.ready["door"].startswith("https:")
        for url in ((), ("--url", running.ready["door"])):
            summary = await run(tmp_path, "queue", "show", "--data", data, *url)
            assert (summary.code, summary.err) == (0, "")
        served = ssl.get_server_certificate(("127.0.0.1", port))
        fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(served)).hexdigest()
        assert fingerprint in (await run(tmp_path, "dashboard", "--data", data)).err
        other = f"{running.ready['door']}#{peer_id_from_seed(bytes(32))}"
        assert "nothing was sent" in (await run(tmp_path, "queue", "show", "--data", data, "--url", other)).err
    async with root(tmp_path, *options):
        assert (await run(tmp_path, "queue", "show", "--data", data)).code == 0


async def test_commands_on_the_roots_machine_do_not_use_the_public_url(tmp_path: Path) -> None:
    bind = f"127.0.0.1:{free_port()}"
    async with root(tmp_path, "--bind", bind, "--p2p", "off", "--public-url", "https://root.invalid/swarm"):
        result = await run(tmp_path, "dashboard", "--data", str(tmp_path / "data"))
    url, _, secret = result.out.strip().partition("/login/")
    assert url == f"http://{bind}"
    assert f"from another machine, open: https://root.invalid/swarm/login/{secret}\n" in result.err
