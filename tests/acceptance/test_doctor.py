"""``swarm doctor`` on a real root and worker: each trouble that is made gives its line and the next step."""

from __future__ import annotations

import json
import resource
import signal
from typing import Any

from tests.acceptance.harness import Root, Scene, noop, until
from tests.kubo import running_kubo
from tests.patience import TEST_TIMEOUT_S
from tests.preloaded import run


def _doctor(scene: Scene, *arguments: str, login: bool = True) -> tuple[int, dict[str, dict[str, Any]]]:
    """The exit code, and the worst finding of each check."""
    profile = scene.directory / ("profile.json" if login else "nobody.json")
    home = {"HOME": str(scene.directory), "XDG_DATA_HOME": str(scene.directory / "share")}
    done = run("swarm", "doctor", "--json", *arguments, env={"SWARM_PROFILE": str(profile), **home})
    found = [json.loads(line) for line in done.stdout.splitlines()]
    order = ["ok", "warning", "wrong"]
    worst = {one["check"]: one for one in sorted(found, key=lambda one: order.index(one["verdict"]))}
    assert all(one["next_step"] for one in found if one["verdict"] != "ok"), found
    return done.returncode, worst


def _verdicts(found: dict[str, dict[str, Any]]) -> set[str]:
    return {one["verdict"] for one in found.values()}


def _trouble(scene: Scene) -> dict[str, dict[str, Any]] | None:
    """What is found once something is wrong."""
    code, found = _doctor(scene)
    return found if code else None


def _fill_disk(root: Root) -> None:
    """Let the ledger's log not grow by a byte, as on a full disk."""
    (log,) = root.data.glob("*-wal")
    _, hard = resource.prlimit(root.process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(root.process.pid, resource.RLIMIT_FSIZE, (log.stat().st_size, hard))


def test_a_swarm_that_is_well_is_called_so_by_each_of_its_people(scene: Scene) -> None:
    assert _doctor(scene)[1]["login"]["next_step"].startswith("swarm login URL")
    root = scene.root("--p2p", "off")
    job = root.api.submit([noop()])["job"]
    code, found = _doctor(scene)
    assert (code, found["workers"]["verdict"]) == (1, "wrong")
    assert "swarm-root invite" in found["workers"]["next_step"]
    assert "no worker" in found["jobs"]["says"]

    alice = scene.worker(root, name="alice")
    root.api.wait_done(job)
    for arguments, checks in (
        ((), {"door", "ledger", "clock", "version", "key", "workers", "jobs"}),
        (("--data", str(root.data)), {"door", "key", "workers", "root", "disk"}),
        (("--data", str(alice.data)), {"door", "key", "worker", "disk", "session", "gossip", "work"}),
    ):
        code, found = _doctor(scene, *arguments)
        assert (code, _verdicts(found)) == (0, {"ok"}), found
        assert checks <= set(found)
    root.api.submit([noop(more={"requires": {"labels": ["gpu"]}})])
    code, found = _doctor(scene, "--data", str(alice.data))
    assert (code, found["work"]["verdict"]) == (0, "warning")
    assert "gpu" in found["work"]["says"]
    code, found = _doctor(scene, "--url", root.url, login=False)
    assert (code, set(found)) == (0, {"door", "version", "ledger", "clock"})


def test_what_is_broken_is_named_with_what_mends_it(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    alice = scene.worker(root, name="alice")

    (alice.data / "eth.key").chmod(0o644)
    code, found = _doctor(scene, "--data", str(alice.data))
    assert (code, found["files"]["next_step"]) == (1, f"chmod 600 {alice.data / 'eth.key'}")
    (alice.data / "eth.key").chmod(0o600)

    done = run("swarm-root", "revoke", str(alice.address), "--why", "sends rubbish", "--data", str(root.data))
    assert done.returncode == 0, done.stderr
    until(lambda: not alice.process.alive, "the revoked worker to end")
    code, found = _doctor(scene, "--data", str(alice.data))
    assert code == 1
    assert "revoked" in found["key"]["says"]
    assert "swarm-root admit" in found["key"]["next_step"]
    assert found["worker"]["next_step"] == f"swarm-worker LINK --data {alice.data}"

    root.process.signal(signal.SIGSTOP)
    code, found = _doctor(scene)
    assert (code, "no answer in time" in found["door"]["says"]) == (1, True)
    assert "start it again" in found["door"]["next_step"]
    root.process.signal(signal.SIGCONT)

    _fill_disk(root)
    found = until(lambda: _trouble(scene), "the full disk to be seen: the root keeps its last answer for some seconds")
    assert "can't take work" in found["ledger"]["says"]

    root.kill()
    code, found = _doctor(scene, "--data", str(root.data))
    assert (code, found["root"]["next_step"]) == (1, f"swarm-root run --data {root.data}")
    assert "Connection refused" in found["door"]["says"]
    assert found["door"]["next_step"] == "start it: swarm-root run"


def test_an_old_copy_of_a_root_that_moved_says_where_it_went(scene: Scene) -> None:
    root = scene.root()
    alice = scene.worker(root, name="alice")
    until(lambda: (alice.listing() or {}).get("stats", {}).get("peers"), "alice to meet the root")
    root.process.signal(signal.SIGTERM)
    assert root.process.wait(TEST_TIMEOUT_S) == 0
    for command in (("backup", "--data", root.data), ("restore", "--data", scene.directory / "second-data")):
        done = run("swarm-root", command[0], str(scene.directory / "backup"), *map(str, command[1:]))
        assert done.returncode == 0, done.stderr
    code, found = _doctor(scene, "--data", str(root.data))
    assert (code, found["root"]["next_step"]) == (1, f"swarm-root run --data {root.data}")

    second = scene.root(name="second")
    alice.root = second
    until(lambda: (alice.listing() or {}).get("status") == "ready", "alice to find the root")
    found = until(lambda: _successor(scene, root), "the old directory to say where the root is")
    assert second.url in found["root"]["says"]
    assert "swarm-root run" not in json.dumps(found)
    assert (found["door"]["verdict"], found["key"]["verdict"]) == ("ok", "ok")

    usual = scene.directory / "share" / "task-swarm"
    usual.mkdir(parents=True)
    (usual / "root").symlink_to(root.data)
    # by who logged in before it moved, on the root's own machine
    login = {"url": root.url.replace("127.0.0.1", "127.0.0.2"), "key": (root.data / "operator.key").read_text()}
    (scene.directory / "profile.json").write_text(json.dumps(login))
    code, found = _doctor(scene)
    assert (code, found["login"]["next_step"]) == (1, f"swarm login {second.url}")
    assert found["key"]["verdict"] == "ok"


def _successor(scene: Scene, root: Root) -> dict[str, Any] | None:
    code, found = _doctor(scene, "--data", str(root.data))
    return found if code == 0 else None


def test_a_kubo_that_is_away_is_named(scene: Scene) -> None:
    with running_kubo(scene.directory / "kubo") as kubo:
        root = scene.root("--p2p", "off", "--ipfs", kubo.multiaddr)
        code, found = _doctor(scene)
        assert (code, "alert" in found) == (0, False)
        kubo.stop()
        found = until(lambda: _trouble(scene), "the root to miss its Kubo", guard=[root.process])
    assert kubo.multiaddr in found["alert"]["says"]
    assert "--ipfs" in found["alert"]["next_step"]
