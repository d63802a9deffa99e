"""The root, the worker and ``swarm-worker status`` on terminals of 80 columns."""

import json
import re
import signal

import pytest

from harness.free_port import free_port
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import Scene, command, noop, until
from harness.terminal import COLUMNS, Terminal, read_screen

pytestmark = pytest.mark.slow

TRAFFIC = r"[\d.]+ (bytes|kB) in, [\d.]+ (bytes|kB) out"
ADDRESS = r"\(0x\w{4}…\w{4}\)"


def wait_for(terminal, pattern, **options):
    """Wait for a line of the screen to match."""
    try:
        until(lambda: any(re.fullmatch(pattern, line) for line in terminal.lines), pattern, **options)
    except Exception as exc:
        exc.add_note("\n".join(terminal.lines))
        raise


def test_the_root_shows_its_link_and_its_workers(tmp_path):
    bind = f"127.0.0.1:{free_port()}"
    arguments = ["run", "--data", str(tmp_path / "root"), "--bind", bind, "--p2p", "off", "--public-status"]
    with (
        Scene(tmp_path) as scene,
        Terminal([*command("swarm-root"), *arguments], {"SWARM_PROFILE": str(tmp_path / "profile.json")}) as root,
    ):
        wait_for(root, "Waiting for workers…")
        assert f"Its public status is at http://{bind}/status" in root.lines
        assert root.lines[0] == f"The root is running at http://{bind}"
        link = re.fullmatch(r"  swarm-worker '(\S+)'", root.lines[root.lines.index("To add a worker, run:") + 1])[1]
        assert f"  swarm-worker '{link}' --accept-code" in root.lines
        workers = {}
        for name in ("attic", "cellar"):
            options = ["--data", str(tmp_path / name), "--name", name, "--p2p", "off"]
            workers[name] = scene.start(name, ["swarm-worker", link, *options])
            wait_for(root, rf"\d\d:\d\d {name} {ADDRESS} joined\.")
        wait_for(root, "2 workers online")

        workers["attic"].kill()
        workers["cellar"].signal(signal.SIGTERM)
        wait_for(root, rf"\d\d:\d\d attic {ADDRESS} stopped responding\.", within_s=30)
        wait_for(root, rf"\d\d:\d\d cellar {ADDRESS} left\.")
        root.process.send_signal(signal.SIGINT)
        assert root.wait() == 0

    assert root.lines[-1] == "Stopping. Press Ctrl-C again to exit immediately."
    assert not [line for line in root.lines if "=" in line or "online" in line]
    assert not [line for line in root.lines if len(line) > COLUMNS and link not in line and str(tmp_path) not in line]
    assert workers["cellar"].events("worker_started")  # logs in a file are still JSON


def test_the_worker_and_its_status_command_show_the_same(tmp_path):
    data = ("--data", str(tmp_path / "worker"))
    with Scene(tmp_path) as scene:
        site = scene.site("--pages", "3")
        root = scene.root("--name", "library", "--allow-private", "on", "--host-rate", "0")
        options = [*data, "--name", "attic", "--allow-private", "on", "--concurrency", "8", "--bandwidth", "2MB/s"]
        with Terminal([*command("swarm-worker"), root.join_link, *options]) as worker:
            wait_for(worker, f"0 pages · idle · 1 peer · {TRAFFIC}")
            wait_for(worker, "Found 1 peer: 1 from the join link. Listening to gossip.")
            scrape = {"kind": "scrape", "spec": {"extract": {"title": "h1::text"}}}
            pages = [{**scrape, "urls": [f"{site}/{path}"]} for path in ("?a", "?b", "missing")]
            root.api.wait_done(root.api.submit([*pages, noop()])["job"])
            figures = rf"3 pages · 1 failed · ([\d.]+/s|idle) · 1 peer · {TRAFFIC}"
            wait_for(worker, figures)
            until(lambda: " 1 failed " in run("swarm-worker", "status", *data).stdout, "the status to be saved")
            status = read_screen([*command("swarm-worker"), "status", *data])
            assert re.fullmatch(rf'Joined "library" at {root.url} as attic {ADDRESS}\.', status[0])
            assert status[1:3] == [
                "Limits: 8 requests at once, 10 GB of disk, 2 MB/s.",
                "Tasks may reach this machine and private networks.",
            ]
            assert status[:4] == worker.lines[:4]
            assert re.fullmatch(figures, status[-1])
            running = run("swarm-worker", "status", *data, "--json")
            assert (running.returncode, json.loads(running.stdout)["pages"]) == (0, 3)

            root.kill()
            wait_for(worker, "Not taking tasks: the root is not responding")
            worker.process.send_signal(signal.SIGINT)
            assert worker.wait() == 0

    assert re.fullmatch(rf"Stopped\. 3 pages · 1 failed · {TRAFFIC}", worker.lines[-1])
    assert sum("pages ·" in line for line in worker.lines) == 1
    assert max(map(len, [*worker.lines, *status])) <= COLUMNS
    assert "=" not in worker.output
    stopped = run("swarm-worker", "status", *data)
    assert stopped.returncode == 1
    assert stopped.stdout.splitlines()[::2] == [
        "The worker is not running.",
        worker.lines[-1].removeprefix("Stopped. "),
    ]


def test_the_worker_shows_its_earnings_in_both_settlement_modes(scene, hardhat, tmp_path):
    data = ("--data", str(tmp_path / "worker"))
    with paying_on(hardhat, tmp_path) as paid:
        root = scene.root(*paid.options)
        with Terminal([*command("swarm-worker"), root.join_link, *data, "--p2p", "off"]) as worker:
            wait_for(worker, f"0 pages · idle · {TRAFFIC} · 0 eth paid, 0 pending")
            root.api.submit([noop(more={"reward_wei": str(REWARD)}) for _ in range(2)])
            root.api.submit([noop(more={"reward_wei": str(REWARD)}) for _ in range(3)], settle="channel")
            earnings = "0.002 eth paid, 0.003 pending"
            wait_for(worker, f"5 pages · .* · {earnings}")
            until(lambda: earnings in run("swarm-worker", "status", *data).stdout, "the same earnings in the status")
            assert paid.ether(re.search(r"Rewards go to (\w+)", worker.output)[1]) == 2 * REWARD
            assert "Back up its key" in worker.output
