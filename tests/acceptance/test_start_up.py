"""A plain local crawl and the processes of ``swarm python`` import nothing that only other features need."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Scene, until

pytestmark = pytest.mark.slow

SLOW_MODULES = {
    *("alembic", "boto3", "eth_account", "jinja2", "libp2p", "psycopg", "pyarrow", "pydantic", "redis", "rich"),
    *("playwright", "scrapy", "sqlalchemy", "trafilatura", "web3"),
    *("rendezvous.commands.operate", "rendezvous.ledger.money", "swarm.peer", "swarm.queue"),
}
MAIN = "from swarm.cli.swarm import main; main()"


def test_plain_crawl_imports_no_slow_module(scene: Scene) -> None:
    program = str(PROJECT / "scripts/examples/shop_site.py")
    shop = scene.start("shop", [sys.executable, program, "1", str(scene.directory / "requests.log")])
    url = until(lambda: shop.out.read_text().partition("\n")[0], "the shop's URL", guard=[shop])
    homes = {f"XDG_{name}_HOME": str(scene.directory / name.lower()) for name in ("CONFIG", "DATA", "STATE")}
    arguments = ["crawl", f"{url}/product/1", "--scope", "page", "-e", "title=h1::text", "--allow-private", "on"]
    arguments += ["--rate", "0", "-o", str(scene.directory / "rows.jsonl")]

    # -v reports imports on stderr, which the forked root and worker redirect to their logs.
    crawl = scene.start("crawl", [sys.executable, "-v", "-c", MAIN, *arguments], env={**homes, "SWARM_PROFILE": "none"})

    assert crawl.wait(TEST_TIMEOUT_S) == 0, crawl.tail()
    logs = [crawl.log, *Path(homes["XDG_DATA_HOME"]).rglob("*.log")]
    imported = {name for log in logs for name in re.findall(r"(?m)^import '(\S+)'", log.read_text())}
    assert {"swarm.client.local", "rendezvous.root", "swarm.worker.run"} <= imported
    assert sorted(imported & SLOW_MODULES) == []


@pytest.mark.parametrize(
    ("module", "unneeded"),
    [
        ("rendezvous.apps.programs.private", {"aiohttp", "packaging", "urllib.request"}),
        ("rendezvous.apps.programs.private_root", {"anyio", "swarm.apps.crawler.web.transfer", "trio"}),
        ("swarm.apps.programs.launcher.broker", {"swarm.client.local"}),
        ("swarm.apps.programs.sending.sender", {"pathspec"}),
    ],
)
def test_a_process_of_swarm_python_imports_only_what_it_needs(module: str, unneeded: set[str]) -> None:
    imported = subprocess.check_output([sys.executable, "-c", f"import sys, {module}; print(*sys.modules)"], text=True)
    assert unneeded.intersection(imported.split()) == set()
