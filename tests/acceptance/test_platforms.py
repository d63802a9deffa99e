"""Other operating systems. ``scripts/checks/install`` tests the installers."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import MAIN, PROJECT, Scene, command, until
from swarm.protocol.identity import is_locked

pytestmark = pytest.mark.slow


def test_local_swarm_on_macos_crawls_and_exits_with_a_killed_command(scene: Scene) -> None:
    site = scene.site()
    env = {f"XDG_{name}_HOME": str(scene.directory) for name in ("CONFIG", "DATA", "STATE")}
    env["PYTHONPATH"] = str(PROJECT / "tests/macos")
    arguments = [f"{site}/item/1", f"{site}/slow/600", "--scope", "page", "-e", "title=h1::text", "--allow-private=on"]
    crawl = scene.start("crawl", [*command("swarm"), "crawl", *arguments], env=env)
    until(lambda: "1 completed" in crawl.log.read_text(), "the first page", guard=[crawl])
    directories = [scene.directory / "task-swarm/local" / name for name in ("root", "worker-1")]
    assert all(map(is_locked, directories))

    crawl.kill()

    until(lambda: not any(map(is_locked, directories)), "the root and the worker to exit")


@pytest.mark.parametrize("program", ["swarm", "swarm-root"])
def test_windows_users_are_pointed_to_wsl(program: str) -> None:
    code = f"""
import sys
sys.modules["fcntl"] = sys.modules["resource"] = None
import click, shutil  # on Windows, they need modules that are missing here
from {MAIN[program]} import main
sys.platform = "win32"
main()
"""
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False
    )

    assert result.returncode == 1
    (line,) = result.stderr.splitlines()
    assert "run this command in WSL" in line


_WRITE_ON_MACOS = """
import collections, json, pathlib, sys
from rendezvous.ledger.db.engine import open_engine, open_plain_engine
from rendezvous.ledger.backup import back_up
from rendezvous.ledger.db.migrate import migrate
from swarm.system.files.atomic import write_private
from swarm.ipfs.packs import PackDirectory
from swarm.system.files.sqlite_file import open_file

events = collections.Counter()
sys.addaudithook(lambda event, _: events.update([event]))
directory = pathlib.Path(sys.argv[1])
write_private(directory / "key", b"secret")
(directory / "packs").mkdir()
PackDirectory(directory, sync=True).write(1, 0, b"block")
ledger = str(directory / "ledger.sqlite")
migrate(open_plain_engine(ledger))
back_up(open_engine(ledger), directory / "backup")
databases = [
    open_plain_engine(ledger).raw_connection().driver_connection,
    (pooled := open_engine(ledger).raw_connection()).driver_connection,
    open_file(directory / "vouchers.sqlite", schema="SELECT 1", version=1, synchronous="FULL"),
]
pragmas = [database.execute("PRAGMA fullfsync").fetchone()[0] for database in databases]
print(json.dumps([events["macos.full_sync"], events["macos.cached_sync"], pragmas]))
"""


def test_syncs_on_macos_flush_the_cache_of_the_drive(tmp_path: Path) -> None:
    env = os.environ | {"PYTHONPATH": str(PROJECT / "tests/macos")}

    output = subprocess.check_output([sys.executable, "-c", _WRITE_ON_MACOS, tmp_path], env=env, timeout=TEST_TIMEOUT_S)

    full_syncs, cached_syncs, pragmas = json.loads(output.splitlines()[-1])
    assert full_syncs >= 3  # the key, the pack and the backup
    assert cached_syncs == 0
    assert pragmas == [1, 1, 1]
