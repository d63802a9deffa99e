"""Tests of ``swarm doctor`` against a real root and worker."""

from __future__ import annotations

import json
import resource
import signal
from typing import Any

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import Root, Scene, noop, until
from harness.services.kubo import running_kubo

pytestmark = pytest.mark.slow


def _doctor(scene: Scene, *arguments: str, login: bool = True) -> tuple[int, dict[str, dict[str, Any]]]:
    """Return the exit code and the most severe finding of each check."""
    profile = scene.directory / ("profile.json" if login else "nobody.json")
    home = {"HOME": str(scene.directory), "XDG_DATA_HOME": str(scene.directory / "share")}
    result = run("swarm", "doctor", "--json", *arguments, env={"SWARM_PROFILE": str(profile), **home})
    findings = [json.loads(line) for line in result.stdout.splitlines()]
    order = ["ok", "warning", "wrong"]
    worst = {
        finding["check"]: finding for finding in sorted(findings, key=lambda finding: order.index(finding["verdict"]))
    }
    assert all(finding["next_step"] for finding in findings if finding["verdict"] != "ok"), findings
    return result.returncode, worst


def _verdicts(findings: dict[str, dict[str, Any]]) -> set[str]:
    return {finding["verdict"] for finding in findings.values()}


def _failed_findings(scene: Scene) -> dict[str, dict[str, Any]] | None:
    """Return the findings if any check fails."""
    code, findings = _doctor(scene)
    return findings if code else None


def _fill_disk(root: Root) -> None:
    """Simulate a full disk by preventing the ledger's write-ahead log from growing."""
    (log,) = root.data.glob("*-wal")
    _, hard = resource.prlimit(root.process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(root.process.pid, resource.RLIMIT_FSIZE, (log.stat().st_size, hard))


def restart_command(root: Root) -> str:
    """Return the command that starts a root with the options that the harness gave it."""
    options = " ".join([*root.options, "--mdns", "off", "--ready-file", str(root.scene.directory / "root.ready")])
    return f"swarm-root run --bind 127.0.0.1:{root.port} {options} --data {root.data}"


def test_healthy_swarm_passes_for_every_role(scene: Scene) -> None:
    assert _doctor(scene)[1]["login"]["next_step"].startswith("swarm login URL")
    root = scene.root("--p2p", "off")
    job = root.api.submit([noop()])["job"]
    code, findings = _doctor(scene)
    assert (code, findings["workers"]["verdict"]) == (1, "wrong")
    assert "swarm-root invite" in findings["workers"]["next_step"]
    assert "no live workers" in findings["jobs"]["says"]

    alice = scene.worker(root, name="alice")
    root.api.wait_done(job)
    for arguments, checks in (
        ((), {"door", "ledger", "clock", "version", "key", "workers", "jobs"}),
        (("--data", str(root.data)), {"door", "key", "workers", "root", "disk"}),
        (("--data", str(alice.data)), {"door", "key", "worker", "disk", "session", "gossip", "work"}),
    ):
        code, findings = _doctor(scene, *arguments)
        assert (code, _verdicts(findings)) == (0, {"ok"}), findings
        assert checks <= set(findings)
    root.api.submit([noop(more={"requires": {"labels": ["gpu"]}})])
    code, findings = _doctor(scene, "--data", str(alice.data))
    assert (code, findings["work"]["verdict"]) == (0, "warning")
    assert "gpu" in findings["work"]["says"]
    code, findings = _doctor(scene, "--url", root.url, login=False)
    assert (code, set(findings)) == (0, {"door", "version", "ledger", "clock"})


def test_each_problem_is_reported_with_a_fix(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    alice = scene.worker(root, name="alice")

    (alice.data / "eth.key").chmod(0o644)
    code, findings = _doctor(scene, "--data", str(alice.data))
    assert (code, findings["files"]["next_step"]) == (1, f"chmod 600 {alice.data / 'eth.key'}")
    (alice.data / "eth.key").chmod(0o600)

    result = run("swarm-root", "revoke", str(alice.address), "--why", "sends rubbish", "--data", str(root.data))
    assert result.returncode == 0, result.stderr
    until(lambda: not alice.process.alive, "the revoked worker to end")
    code, findings = _doctor(scene, "--data", str(alice.data))
    assert code == 1
    assert "revoked" in findings["key"]["says"]
    assert "swarm-root admit" in findings["key"]["next_step"]
    assert findings["worker"]["next_step"] == f"swarm-worker LINK --data {alice.data}"

    root.process.signal(signal.SIGSTOP)
    code, findings = _doctor(scene)
    assert (code, "timed out" in findings["door"]["says"]) == (1, True)
    assert "restart it" in findings["door"]["next_step"]
    root.process.signal(signal.SIGCONT)

    _fill_disk(root)
    findings = until(lambda: _failed_findings(scene), "the cached readiness check to expire")
    assert "the root is not ready" in findings["ledger"]["says"]

    root.kill()
    code, findings = _doctor(scene, "--data", str(root.data))
    assert (code, findings["root"]["next_step"]) == (1, restart_command(root))
    assert "Connection refused" in findings["door"]["says"]
    assert findings["door"]["next_step"].endswith("start it: swarm-root run")


def test_worker_of_an_earlier_swarm_at_the_same_url_is_only_a_warning(scene: Scene) -> None:
    earlier = scene.root("--p2p", "off", name="earlier")
    alice = scene.worker(earlier, name="alice")
    alice.process.stop()
    earlier.process.stop()
    (scene.directory / "profile.json").unlink()
    scene.root("--p2p", "off", port=earlier.port)
    data_home = scene.directory / "share" / "task-swarm"
    data_home.mkdir(parents=True)
    (data_home / "worker").symlink_to(alice.data)

    code, findings = _doctor(scene)
    assert (code, findings["door"]["verdict"], findings["key"]["verdict"]) == (0, "ok", "warning")
    assert f"the worker in {data_home / 'worker'} joined a different swarm" in findings["key"]["says"]

    code, findings = _doctor(scene, "--data", str(alice.data))
    assert (code, findings["door"]["verdict"], findings["key"]["verdict"]) == (1, "wrong", "wrong")


def test_replaced_root_reports_its_successor(scene: Scene) -> None:
    root = scene.root()
    alice = scene.worker(root, name="alice")
    until(lambda: (alice.listing() or {}).get("stats", {}).get("peers"), "alice to meet the root")
    root.process.signal(signal.SIGTERM)
    assert root.process.wait(TEST_TIMEOUT_S) == 0
    for command in (("backup", "--data", root.data), ("restore", "--data", scene.directory / "second-data")):
        result = run("swarm-root", command[0], str(scene.directory / "backup"), *map(str, command[1:]))
        assert result.returncode == 0, result.stderr
    code, findings = _doctor(scene, "--data", str(root.data))
    assert (code, findings["root"]["next_step"]) == (1, restart_command(root))

    run("swarm-root", "recovery", "confirm", "--yes", "--data", str(scene.directory / "second-data")).check_returncode()
    second = scene.root(name="second")
    alice.root = second
    until(lambda: (alice.listing() or {}).get("status") == "ready", "alice to find the root")
    findings = until(lambda: _successor(scene, root), "the doctor to find the new root")
    assert second.url in findings["root"]["says"]
    assert "swarm-root run" not in json.dumps(findings)
    assert (findings["door"]["verdict"], findings["key"]["verdict"]) == ("ok", "ok")

    data_home = scene.directory / "share" / "task-swarm"
    data_home.mkdir(parents=True)
    (data_home / "root").symlink_to(root.data)
    # A profile on the root's machine that still has the old URL.
    login = {"url": root.url.replace("127.0.0.1", "127.0.0.2"), "key": (root.data / "operator.key").read_text()}
    (scene.directory / "profile.json").write_text(json.dumps(login))
    code, findings = _doctor(scene)
    assert (code, findings["login"]["next_step"]) == (1, f"swarm login {second.url}")
    assert findings["key"]["verdict"] == "ok"


def _successor(scene: Scene, root: Root) -> dict[str, Any] | None:
    code, findings = _doctor(scene, "--data", str(root.data))
    return findings if code == 0 else None


@pytest.mark.kubo
def test_unreachable_kubo_is_reported(scene: Scene) -> None:
    with running_kubo(scene.directory / "kubo") as kubo:
        root = scene.root("--p2p", "off", "--ipfs", kubo.multiaddr)
        code, findings = _doctor(scene)
        assert (code, "alert" in findings) == (0, False)
        kubo.stop()
        findings = until(lambda: _failed_findings(scene), "the root to detect the Kubo outage", guard=[root.process])
    assert kubo.multiaddr in findings["alert"]["says"]
    assert "--ipfs" in findings["alert"]["next_step"]
