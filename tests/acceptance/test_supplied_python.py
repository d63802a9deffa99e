"""The root supplies bubblewrap, and the versions of Python that jobs need."""

from __future__ import annotations

import gzip
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.internet_check.deployment import Deployment
from harness.network.internet import new_internet
from harness.one_line import NewMachine, copy_packages, new_machine, resolve_locks
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import PROJECT, until
from harness.services.hardhat import running_hardhat
from rendezvous.api.installer.python import ensure_archive
from swarm.apps.functions.runtime import COMPILED_MODULES
from swarm.client import Client
from swarm.content.calls import CODE_KIND
from swarm.content.environment import OWN_PYTHON, PYTHON_LABEL_PREFIX, PYTHONS
from swarm.installer.python import WORKER_PYTHON, list_local_builds
from tests.acceptance.calls import result, run_bundle
from tests.acceptance.test_installer import Owner, start_root

pytestmark = pytest.mark.sandbox

PLATFORM = "x86_64-manylinux_2_28"
OTHER_VERSIONS = [version for version in PYTHONS if version != OWN_PYTHON]
#: It uses the parts of the standard library that depend on where Python is installed.
FUNCTION = """
import bz2, ctypes, datetime, lzma, socket, sqlite3, ssl, sys, zoneinfo

def f(number=6):
    return {
        "version": "%d.%d" % sys.version_info[:2],
        "host": socket.gethostname(),
        "has_cas": bool(ssl.create_default_context().get_ca_certs()),
        "sqlite": sqlite3.connect(":memory:").execute("select 7 * ?", (number,)).fetchone()[0],
        "ctypes": ctypes.CDLL(None).abs(-number),
        "zone": datetime.datetime(2024, 7, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin")).isoformat(),
        "packed": bz2.decompress(lzma.decompress(lzma.compress(bz2.compress(b"tea")))).decode(),
    }
"""
MAIN = """
if __name__ == "__main__":
    import json, multiprocessing
    with multiprocessing.Pool() as pool:
        print(json.dumps(pool.apply(f, [6])))
"""
EXPECTED = {
    "host": "sandbox",
    "has_cas": True,
    "sqlite": 42,
    "ctypes": 6,
    "zone": "2024-07-01T00:00:00+02:00",
    "packed": "tea",
}


def fill_index(machine: NewMachine) -> None:
    """Give a machine what it would download from PyPI, for its worker and for calls on this version of Python."""
    runtime = [
        file
        for file in resolve_locks(PLATFORM, "worker", python=OWN_PYTHON)
        if any(f"/{name}-" in file["url"] for name in COMPILED_MODULES)
    ]
    files = {file["url"]: file for file in (*resolve_locks(PLATFORM, "worker", "build", "uv"), *runtime)}
    copy_packages(list(files.values()), machine.index)
    write_files(machine.home, {".config/uv/uv.toml": f"no-index = true\nfind-links = ['{machine.index}']"})


@pytest.mark.netns
@pytest.mark.superuser
@pytest.mark.wget
@pytest.mark.hardhat
@pytest.mark.skipif(OWN_PYTHON == WORKER_PYTHON, reason="the requester must have another version than the worker")
def test_one_line_gives_a_sandboxed_worker_that_runs_a_paid_call_on_another_python(scene):
    ensure_archive(list_local_builds()[WORKER_PYTHON])  # the root has no route to conda-forge
    archive = ensure_archive(list_local_builds()[OWN_PYTHON])
    run("swarm", "--version")  # the fork server must not start in a namespace
    with new_machine() as machine, new_internet() as internet:
        machine.replace_curl_with_wget()
        fill_index(machine)
        swarm = Deployment(scene, internet)
        server = internet.add_host("server")
        owner = Owner(swarm, machine)
        with server.entered(), running_hardhat() as hardhat, paying_on(hardhat, swarm.directory) as paid:
            line = start_root(swarm, server, *paid.options)
            (swarm.directory / "cache/task-swarm/for-hosts" / archive.name).symlink_to(archive)
            worker = owner.start_worker(f"{line} --accept-code --crawl off --label new")
            assert "in a sandbox" in worker.process.out.read_text()

            requester = internet.add_host("requester")
            key_file = swarm.add_requester("--allowance", "1eth", "--allow-code")
            swarm.run(requester, "swarm", "login", swarm.login_url, "--key-file", key_file)
            write_files(swarm.directory, {"project/program.py": FUNCTION + MAIN})
            options = ("--reward", f"{REWARD}wei", "--budget", "0.1eth", swarm.directory / "project/program.py")
            path = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}
            program = swarm.start(requester, "swarm", "python", *options, env=path)
            assert program.wait(TEST_TIMEOUT_S) == 0, program.tail()

            assert json.loads(program.out.read_text()) == {"version": OWN_PYTHON, **EXPECTED}
            address = swarm.read_listing(worker)["address"]
            assert swarm.wait_for(lambda: paid.ether(address), "the payment") == REWARD
            owner.stop_worker()
        assert list(worker.data.glob(f"inputs/*/*/bin/python{OWN_PYTHON}"))
        owner.run(f"{owner.launcher} uninstall --yes")
        assert [path for path in machine.list_files() if path.name.startswith(("python", "bwrap"))] == []


@pytest.mark.exhaustive
@pytest.mark.parametrize("version", OTHER_VERSIONS)
def test_each_version_works_in_the_sandbox_and_is_kept_across_a_restart(lab, version):
    index = os.environ.get("PIP_INDEX_URL", "https://pypi.org/simple")
    variables = {"UV_PYTHON_DOWNLOADS": "automatic", "UV_DEFAULT_INDEX": index, "PATH": "/usr/bin"}
    options = ("--accept-code-from", "carol", "--label", version, "--grant", "network")
    worker = lab.start_worker(f"supplied-{version}", *options, **variables)
    fields = {"source": FUNCTION, "labels": [version], "python": version, "needs_python": True}

    assert result(run_bundle(lab.connect("carol"), **fields)) == {"version": version, **EXPECTED}
    stamps = [path.stat().st_ctime_ns for path in worker.data.glob("inputs/*/*/lib/python3*/os.py")]
    worker.process.stop()
    worker.start()

    assert result(run_bundle(lab.connect("carol"), **fields))["version"] == version
    assert [path.stat().st_ctime_ns for path in worker.data.glob("inputs/*/*/lib/python3*/os.py")] == stamps
    worker.process.stop()


@pytest.mark.other_python
def test_an_altered_python_is_rejected_and_the_program_is_told_which_version_works(scene, caller):
    prefix = subprocess.check_output([PROJECT / "scripts/dev/other_python"], text=True).strip()
    version = prefix.rpartition("-")[2]
    cache = scene.directory / "cache/task-swarm/for-hosts"
    cache.mkdir(parents=True)
    (cache / f"python-{list_local_builds()[version].sha256}.tar.gz").write_bytes(gzip.compress(bytes(1024)))
    root = scene.root("--p2p", "off", env={"XDG_CACHE_HOME": str(cache.parents[1])})
    run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).check_returncode()
    (scene.directory / "bin").mkdir()
    variables = {"HOME": str(scene.directory), "PATH": str(scene.directory / "bin")}
    worker = scene.worker(root, "--p2p", "off", "--accept-code", "--sandbox", "off", name="attic", env=variables)
    client = scene.closing.enter_context(Client(root.url, root.operator_key))

    def list_offered() -> list[str]:
        return [one for one in PYTHONS if client.kind_support(CODE_KIND, labels=[PYTHON_LABEL_PREFIX + one]).workers]

    until(lambda: list_offered() == list(PYTHONS), "the worker to offer every version")
    login = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "PATH": f"{prefix}/bin:/usr/bin:/bin"}
    source = "import multiprocessing; print(multiprocessing.Pool().map(abs, range(100)))"
    done = caller.run_swarm("--no-local", "-c", source, **login)

    assert (done.returncode, done.stdout) == (1, "")
    assert f"The workers have Python {OWN_PYTHON}. Run your program with that version." in done.stderr
    assert list_offered() == [OWN_PYTHON]
    assert "altered or damaged" in worker.process.tail()
    assert not list(worker.data.glob(f"inputs/work-python-{version}/*"))
