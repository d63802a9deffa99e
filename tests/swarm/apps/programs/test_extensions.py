"""A compiled module that a worker cannot load. A call that does without it may give another result."""

import json
import os
import subprocess
import sys

import msgspec
import pytest

from harness.package_index import write_files
from swarm.apps.functions.pool.bundles import Bundle
from swarm.apps.functions.pool.notices import Notices
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.receiving.gaps import Gaps
from swarm.apps.programs.routing import Router
from swarm.client.results import Result
from swarm.content.environment import OWN_PYTHON, Kind
from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import raw_cid
from swarm.model import Status
from tests.conda_environment import COMPILED
from tests.swarm.apps.functions.code.projects import collect

PROGRAM = """
import json, os, pathlib, traceback, types
from swarm.content.layout import Layout
from swarm.apps.functions.sandbox_recorder import SandboxRecorder
from swarm.apps.functions.observer import Observer

def load():
    try:
        import fast._speedups
    except ImportError:
        return traceback.format_exc()

plain = load()
layout = Layout(directory=os.getcwd(), home=os.getcwd())
view = types.SimpleNamespace(layout=layout, recorder=SandboxRecorder(layout), prefix="", is_importing=False)
view.install_hooks = lambda: None
view.has_directory = lambda _: False
view.report_unshared = lambda with_hidden: []
observer = Observer(pathlib.Path("bundle/code").absolute(), view)
observer.install()
import markupsafe._speedups
observed = load()
{}
print(json.dumps([plain, observed, [observer.report(has_failed=False).observations for _ in range(2)]]))
"""


def observe(directory, statements=""):
    """Return the traceback of a failed import without and with the observer, and the modules in two reports."""
    write_files(directory, {"fast/__init__.py": "", f"fast/{COMPILED.name}": "not a library"})
    command = [sys.executable, "-c", PROGRAM.format(statements)]
    output = subprocess.check_output(command, cwd=directory, env={**os.environ, "TMPDIR": str(directory)})
    plain, observed, reports = json.loads(output)
    return plain, observed, [[name for kind, name in report if kind == Kind.EXTENSION] for report in reports]


def test_a_worker_names_the_module_in_every_report_and_keeps_its_traceback(tmp_path):
    plain, observed, reports = observe(tmp_path)
    assert "ImportError" in plain
    assert observed == plain
    assert reports == [["fast._speedups"]] * 2  # a later call may use the cached substitute


def test_a_worker_does_not_name_a_module_that_loads_on_a_second_attempt(tmp_path):
    repair = "import shutil; shutil.copy(markupsafe._speedups.__file__, 'fast'); assert not load()"
    assert observe(tmp_path, repair)[2] == [[], []]


@pytest.fixture
def judge(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def judge(module):
        code = collect(tmp_path, {"job.py": "def f():\n    import kernels", "kernels.py": ""})
        bundle = Bundle("job.f", code, lambda _: ContentRef(raw_cid(b""), 1), Notices())
        report = msgspec.json.encode({"environment": {"python": OWN_PYTHON, "observations": [["extension", module]]}})
        result = Result(task="1", urls=(), status=Status.COMPLETED, report=report.decode())
        return Gaps(Router(Placement.WORKERS), lambda _: True).judge_task("job.f", result, bundle, bundle.ref)

    return judge


@pytest.mark.parametrize("module", ["markupsafe._speedups", "kernels"], ids=["loaded here", "of the project"])
def test_the_result_of_a_worker_that_could_not_load_a_module_is_discarded(judge, module):
    gap = judge(module)
    assert gap.kind is Kind.EXTENSION
    assert gap.cause == f"it uses compiled modules that its worker cannot load:\n  {module}"


@pytest.mark.parametrize("module", ["library._gpu", "library._disabled"])
def test_the_result_counts_if_the_program_has_not_loaded_the_module_either(judge, monkeypatch, module):
    monkeypatch.setitem(sys.modules, "library._disabled", None)
    assert judge(module) is None
