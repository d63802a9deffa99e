"""The manual steps of docs/hardhat-and-kubo.md, run as the page has them. ``test_demo`` runs its first section."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from harness.services.hardhat import find_node
from harness.services.kubo import find_kubo
from harness.tied import tied

pytestmark = [pytest.mark.curl, pytest.mark.hardhat, pytest.mark.kubo, pytest.mark.netns, pytest.mark.slow]

PAGES = 90
REWARD_ETH = Decimal("0.001")
#: The guide uses fixed ports, and leaves its services running if a command fails.
ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc")
#: Workers report their counts to the root every few seconds.
SAVE_EVIDENCE = f"""
count_arrivals() {{ grep -o '"arrivals":{{"total":[0-9]*' | awk -F: '{{sum += $3}} END {{print sum}}'; }}
until (($(swarm workers --json | tee ~/workers | tr -d ' ' | count_arrivals) >= {PAGES})); do sleep 1; done
curl -s $ROOT/settings > ~/settings
cp "$LAB/root.log" ~
"""


def read_commands(heading: str) -> list[str]:
    """Return the shell blocks in a section of the guide."""
    page = (PROJECT / "docs/hardhat-and-kubo.md").read_text()
    section = page.split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    return re.findall(r"(?ms)^```sh\n(.*?)^```", section)


def run_isolated(blocks: list[str], home: Path) -> str:
    """Run shell blocks until a command fails, and return their output."""
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "TMPDIR": str(home),
        "SWARM_VENV": sys.prefix,
        "SWARM_KUBO": str(find_kubo()),
        "SWARM_NODEJS": str(find_node()),
    }
    script = "\n".join(["ip link set lo up", *blocks])
    log = home / "output"
    try:
        with log.open("wb") as file:
            subprocess.run(
                tied([*ISOLATED, "bash", "-ec", script]),
                cwd=PROJECT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
                timeout=TEST_TIMEOUT_S,
                check=True,
            )
    except subprocess.SubprocessError as exc:
        pytest.fail(f"{type(exc).__name__} after this output:\n{log.read_text()}", pytrace=False)
    return log.read_text()


def test_gossip_and_ipfs_carry_a_job_and_equal_workers_share_its_rewards(tmp_path: Path) -> None:
    *steps, shut_down = read_commands("Set it up yourself")

    output = run_isolated([*steps, SAVE_EVIDENCE, shut_down], tmp_path)

    settings = json.loads((tmp_path / "settings").read_text())["data"]
    root_log = (tmp_path / "root.log").read_text()
    for label, value in (
        ("topic", settings["peer"]["topic"]),
        ("Kubo", "/ip4/127.0.0.1/tcp/5001"),
        ("chain", "hardhat (ID 31337) at http://127.0.0.1:8545"),
        ("contract", settings["ethereum"]["contract"]),
    ):
        assert re.search(rf"(?m)^{label} +{re.escape(value)}$", output)
        assert f"\n{label}: {value}\n" in root_log

    workers = [json.loads(line) for line in (tmp_path / "workers").read_text().splitlines()]
    assert sum(worker["network"]["arrivals"]["by_gossip"] for worker in workers) >= 0.8 * PAGES
    assert re.search(rf"(?m)^/ip4/\S+/p2p/{settings['peer']['id']}$", output), "Kubo is not a peer of the root"
    assert '"offers":[{' in output, "Kubo has received no offer"

    blocks = {via: int(count) for via, count in re.findall(r'swarm_uploaded_blocks_total{via="(\w+)"} (\d+)', output)}
    assert blocks["ipfs"] >= 0.8 * sum(blocks.values()) >= PAGES
    from_kubo, from_root = re.findall(r'(?m)^{.*"outcomes".*', output)
    assert from_kubo == from_root
    assert "http://127.0.0.1:8000/item/90" in from_kubo

    earnings = re.findall(r"(?m)^(0x\w+) (\d+) tasks ([\d.]+) eth$", output)
    assert sorted(address for address, _, _ in earnings) == sorted(worker["payout"] for worker in workers)
    assert sum(int(tasks) for _, tasks, _ in earnings) == PAGES
    for _, tasks, balance_eth in earnings:
        assert int(tasks) >= PAGES / 5
        assert Decimal(balance_eth) == int(tasks) * REWARD_ETH
