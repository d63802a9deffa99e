"""The boundaries between packages."""

from __future__ import annotations

import graphlib
import re
import shutil
import subprocess
import sys
from pathlib import Path

import grimp
import pytest

from harness.checkout import PACKAGES, PROJECT

#: Importer → imported module, in both directions and on both sides.
PLANTED_IMPORTS = {
    "only front ends import the applications": {
        "swarm.peer.gossip": "swarm.apps.crawler.links.scope",
        "rendezvous.chain.reconcile": "rendezvous.apps.crawler.ledger.operations",
    },
    "the crawler imports no peer or payment code": {
        "swarm.apps.crawler.links.scope": "swarm.peer.config",
        "rendezvous.apps.crawler.links": "rendezvous.ledger.money.reader",
    },
}


@pytest.mark.exhaustive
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


@pytest.mark.slow
def test_no_modules_import_each_other_even_inside_functions():
    graph = grimp.build_graph(*PACKAGES, exclude_type_checking_imports=True, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}

    order = list(graphlib.TopologicalSorter(imports).static_order())  # its error names a cycle

    assert order.index("rendezvous.ledger.ledger") < order.index("rendezvous.root")


def test_the_harness_imports_neither_tests_nor_scripts():
    statement = re.compile(r"^\s*(from|import) (scripts|tests)\b", re.MULTILINE)

    assert [file for file in (PROJECT / "harness").rglob("*.py") if statement.search(file.read_text())] == []
