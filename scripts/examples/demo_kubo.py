"""The demo's IPFS node: a Kubo daemon that listens on loopback and contacts no other node."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]


def find_kubo() -> Path:
    """Return an ``ipfs`` binary, installing one if necessary."""
    environment = dict(os.environ)
    if installed := shutil.which("ipfs"):
        environment.setdefault("SWARM_KUBO", installed)
    return Path(subprocess.check_output([PROJECT / "scripts/dev/kubo"], env=environment, text=True).strip())


def create_repository(ipfs: Path, repository: Path, *, run: Callable[..., str]) -> None:
    """Create a repository whose daemon uses random loopback ports. ``run`` must set ``IPFS_PATH`` to it."""
    run(str(ipfs), "init", "--profile=test")
    file = repository / "config"
    config = json.loads(file.read_text())
    config["Routing"] = {"Type": "none", "DelegatedRouters": []}
    config["Version"] = {"SwarmCheckEnabled": False}
    config["HTTPRetrieval"] = {"Enabled": False}
    file.write_text(json.dumps(config))


def api_address(repository: Path) -> str | None:
    """Return the multiaddr of the daemon's API once it listens, otherwise None."""
    try:
        return (repository / "api").read_text().strip() or None
    except FileNotFoundError:
        return None
