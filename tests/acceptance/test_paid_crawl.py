"""``swarm crawl`` with rewards, against real processes and a Hardhat chain."""

from __future__ import annotations

import re

from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.scene import Scene, until
from harness.services.hardhat import Hardhat


def test_a_crawl_pays_for_its_pages_and_reports_stopping_at_its_budget(scene: Scene, hardhat: Hardhat) -> None:
    with paying_on(hardhat, scene.directory) as paid:
        site = scene.site("--pages", "20")
        root = scene.root(*paid.options, "--allow-private", "on")
        worker = scene.worker(root, "--p2p", "off", "--allow-private", "on", "--label", "eu", name="alice")
        table = scene.directory / "shop.csv"
        options = ("--reward", f"{REWARD}wei", "--budget", f"{5 * REWARD}wei", "--label", "eu", "-o", str(table))
        crawl = scene.start(
            "crawl",
            ["swarm", "crawl", site, "-e", "title=h1::text", "--exclude", "/missing", *options],
            env={"SWARM_URL": root.url, "SWARM_KEY": root.operator_key},
        )

        assert crawl.wait(TEST_TIMEOUT_S) == 4
        assert "over the job's budget or your allowance" in crawl.log.read_text().partition("Incomplete:")[2]
        assert len(table.read_text().splitlines()) == 1 + 5
        output = re.sub(r" \([1-5] pending\)", "", crawl.log.read_text())  # the payments may not be final yet
        assert output.endswith("Cost: 0.005 eth for 5 rewards. Budget: 0 eth left of 0.005 eth.\n")
        until(lambda: paid.ether(worker.address) == 5 * REWARD, "five rewards", guard=[root.process])
