"""The boundaries between packages, and the limits on what new modules export."""

from __future__ import annotations

import ast
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import rendezvous  # noqa: F401 - it installs the root's aliases
from scripts.dev.api_snapshot import PACKAGES, PROJECT
from swarm._compat.importer import MOVED
from tests.upgrade.test_api import RELEASES, read_snapshot

#: Importer → imported module, in both directions and on both sides.
PLANTED_IMPORTS = {
    "the swarm imports no crawler code": {
        "swarm.peer.gossip": "swarm.crawler.links.scope",
        "rendezvous.chain.reconcile": "rendezvous.ledger.crawler.operations",
    },
    "the crawler imports no peer, worker, API server or payment code": {
        "swarm.crawler.links.scope": "swarm.peer.config",
        "rendezvous.crawler.links": "rendezvous.money.reader",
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


def read_exports(file):
    for node in ast.parse(file.read_text()).body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and ast.unparse(node).startswith("__all__"):
            return ast.literal_eval(node.value)
    return None


@pytest.mark.slow
def test_new_modules_export_only_documented_names():
    entries = {entry for release in RELEASES for entry in read_snapshot(release, "python") if ":" not in entry}
    released = {MOVED.get(module, module) for module in entries}
    documented = re.findall(r"^### (\S+)", (PROJECT / "docs/reference/python.md").read_text(), re.MULTILINE)

    undocumented = {}
    for file in (file for package in PACKAGES for file in (PROJECT / package).rglob("*.py")):
        module = ".".join(file.relative_to(PROJECT).with_suffix("").parts).removesuffix(".__init__")
        if module not in released and ".migrations." not in module:
            exports = read_exports(file)
            if exports is None or any(f"{module}.{name}" not in documented for name in exports):
                undocumented[module] = exports

    assert undocumented == {}, "give each new module `__all__: list[str] = []`"


def test_the_harness_imports_neither_tests_nor_scripts():
    statement = re.compile(r"^\s*(from|import) (scripts|tests)\b", re.MULTILINE)

    assert [file for file in (PROJECT / "harness").rglob("*.py") if statement.search(file.read_text())] == []
