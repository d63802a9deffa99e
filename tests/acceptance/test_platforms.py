"""Other operating systems, and installations without libp2p. ``scripts/checks/install`` tests the installers."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import MAIN, PROJECT, Scene, command, until
from swarm.process.extras import format_libp2p_install
from swarm.protocol.identity import is_locked

pytestmark = pytest.mark.slow


def command_after(statement: str, program: str) -> list[str]:
    python, option, code = command(program)
    return [python, option, f"import sys; {statement}; {code}"]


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


def test_root_and_worker_run_without_libp2p_and_explain_how_to_add_it(scene: Scene) -> None:
    hide = "sys.modules['libp2p'] = None"
    ready = scene.directory / "ready.json"
    options = ["--data", str(scene.directory / "root"), "--bind", "127.0.0.1:0", "--ready-file", str(ready)]
    root = scene.start("root", [*command_after(hide, "swarm-root"), "run", *options])
    until(ready.exists, "the root", guard=[root])
    link = json.loads(ready.read_text())["join_link"]
    worker = scene.start("worker", [*command_after(hide, "swarm-worker"), link, "--data", str(scene.directory / "w")])
    until(lambda: "worker_started" in worker.log.read_text(), "the worker", guard=[worker])

    for program in (root, worker):
        assert f"run: {format_libp2p_install()}" in program.log.read_text()


@pytest.mark.parametrize("program", ["swarm", "swarm-root"])
def test_windows_users_are_pointed_to_wsl(program: str) -> None:
    code = f"""
import sys
sys.modules["fcntl"] = sys.modules["resource"] = None
import click  # on Windows, it needs modules that are missing here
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
