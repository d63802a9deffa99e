"""The boundaries between packages."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness.checkout import PACKAGES, PROJECT

#: Importer → imported module, in both directions and on both sides.
PLANTED_IMPORTS = {
    "the swarm imports no crawler code": {
        "swarm.peer.gossip": "swarm.apps.crawler.links.scope",
        "rendezvous.chain.reconcile": "rendezvous.apps.crawler.ledger.operations",
    },
    "the crawler imports no peer, worker, API server or payment code": {
        "swarm.apps.crawler.links.scope": "swarm.peer.config",
        "rendezvous.apps.crawler.links": "rendezvous.ledger.money.reader",
    },
}


@pytest.mark.slow
def test_imports_across_the_crawler_boundary_break_a_contract(tmp_path):
    for package in PACKAGES:
        shutil.copytree(PROJECT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(PROJECT / "pyproject.toml", tmp_path)
    for imports in PLANTED_IMPORTS.values():
        for importer, imported in imports.items():
            with (tmp_path / f"{importer.replace('.', '/')}.py").open("a") as file:
                file.write(f"import {imported}\n")

    linter = Path(sys.executable).with_name("lint-imports")
    done = subprocess.run([linter, "--no-cache"], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 1
    report = " ".join(done.stdout.split())
    for contract, imports in PLANTED_IMPORTS.items():
        assert f"{contract} BROKEN" in report
        for importer, imported in imports.items():
            assert f"{importer} -> {imported}" in report


def test_the_harness_imports_neither_tests_nor_scripts():
    statement = re.compile(r"^\s*(from|import) (scripts|tests)\b", re.MULTILINE)

    assert [file for file in (PROJECT / "harness").rglob("*.py") if statement.search(file.read_text())] == []
