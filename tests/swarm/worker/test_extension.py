"""Environments that take over the packages of earlier ones, and the limit on copies of shared files."""

import contextlib
import os
from types import SimpleNamespace

import pytest
import trio

from harness.package_index import Index, list_files, write_files
from swarm.apps.functions.presence import Presence
from swarm.apps.functions.watch import Limits, Watch
from swarm.apps.functions.worker.commands import Commands
from swarm.apps.functions.worker.copies import CopyLimit, compute_max_copy_bytes
from swarm.apps.functions.worker.environments import Environments, Plan
from swarm.apps.functions.worker.pythons import BASE_PYTHON
from swarm.apps.functions.worker.reuse import link_packages
from swarm.apps.functions.worker.sandbox import Sandbox
from swarm.content.environment import OWN_PYTHON
from swarm.content.manifest import ContentRef
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.ipfs.blocks import BlockStore
from swarm.worker.inputs.service import open_cache
from swarm.worker.outbox.storage import Storage

SITE = f"lib/python{OWN_PYTHON}/site-packages"


def list_inodes(directory):
    return {str(path.relative_to(directory)): path.lstat().st_ino for path in directory.rglob("*") if path.is_file()}


@pytest.mark.slow
async def test_a_later_package_extends_the_requesters_environment(tmp_path):
    index = Index(tmp_path / "index")
    script = {"base-1.0.dist-info/entry_points.txt": "[console_scripts]\nbase = base:main"}
    hashes = {"base": index.add("base", "1.0", "def main(): print(__file__)", extra_files=script)}
    hashes |= {name: index.add(name, "1.0", extra_files={"common.py": f"# {name}"}) for name in ("first", "second")}

    async def build(requester, *names):
        plan = Plan(BASE_PYTHON, tuple(f"{name} == 1.0 --hash=sha256:{hashes[name]}" for name in names))
        while True:
            with contextlib.suppress(TaskDeferred), Presence("job", requester).run("f"):
                async with environments.open(plan) as environment:
                    return environment.path

    with contextlib.closing(BlockStore(tmp_path / "blocks", max_bytes=None)) as blocks:
        cache = open_cache(tmp_path, 10**8, blocks, Storage(blocks, owed=list))
        commands = Commands({**os.environ, **index.environment}, 10**8, None, print, Watch(Limits(), None))
        async with trio.open_nursery() as nursery:
            environments = Environments(cache, commands, pytest.fail, nursery.start_soon)
            earlier = await build("alice", "base", "first")
            before = list_inodes(earlier)
            later = await build("alice", "base", "second")
            others = await build("bob", "base", "second")
            assert await build("bob", "base", "first") == earlier
            assert await build("alice", "base", "second") == later

    (bytecode,) = (path for path in before if path.startswith(f"{SITE}/base/__pycache__"))
    assert list_inodes(later).keys() == list_inodes(others).keys()
    assert list_inodes(later)[bytecode] == before[bytecode] != list_inodes(others)[bytecode]
    assert list_inodes(earlier) == before
    assert [(venv / SITE / "common.py").read_text() for venv in (earlier, later)] == ["# first", "# second"]
    done = await trio.run_process([later / "bin/base"], capture_stdout=True)
    assert done.stdout.decode() == f"{later}/{SITE}/base/__init__.py\n"


@pytest.mark.slow
@pytest.mark.parametrize("is_damaged", [False, True])
async def test_the_next_worker_finishes_an_interrupted_build_unless_it_has_lost_files(tmp_path, is_damaged):
    index = Index(tmp_path / "index")
    plan = Plan(BASE_PYTHON, (f"base == 1.0 --hash=sha256:{index.add('base', '1.0')}",))
    commands = Commands({**os.environ, **index.environment}, 10**8, None, print, Watch(Limits(), None))

    async def build(*, stops_at=None):
        async def run(command, workspace):
            if stops_at in command:
                nursery.cancel_scope.cancel()
            return await commands.run(command, workspace)

        cache = open_cache(tmp_path, 10**8, blocks, Storage(blocks, owed=list))
        async with trio.open_nursery() as nursery:
            environments = Environments(cache, SimpleNamespace(variables={}, run=run), pytest.fail, nursery.start_soon)
            while True:
                with contextlib.suppress(TaskDeferred), Presence("job", "alice").run("f"):
                    async with environments.open(plan):
                        return

    with contextlib.closing(BlockStore(tmp_path / "blocks", max_bytes=None)) as blocks:
        await build(stops_at="compileall")
        (package,) = tmp_path.glob(f"inputs/*/venv/{SITE}/base")
        (package / "earlier.pyc").touch()
        if is_damaged:
            (package / "__init__.py").unlink()
        await build()

    assert list(package.glob("__pycache__/__init__.*.pyc"))
    assert (package / "earlier.pyc").exists() is not is_damaged


@pytest.mark.parametrize(
    ("files", "linked"),
    [
        ({}, {"one", "two"}),
        (list_files("other", "1.0", extra_files={"common/__init__.py": ""}), {"one", "two"}),
        (list_files("other", "1.0", extra_files={"one/__init__.py": "overwritten"}), {"two"}),
        ({"unrecorded.py": ""}, set()),
        ({"one-1.0.dist-info/RECORD": "one/__init__.py,,\n../../../../key,,\n"}, set()),
        ({"one-1.0.dist-info/RECORD": list_files("one", "1.0")["one-1.0.dist-info/RECORD"] + "{extra}"}, {"two"}),
    ],
    ids=["plain", "equal file", "other file", "unrecorded file", "incomplete record", "paths that lead outside"],
)
def test_only_a_package_with_its_own_files_is_linked(tmp_path, files, linked):
    venv = tmp_path / "venv"
    extra = f"one-1.0.dist-info/RECORD,,\n../../../../key,,\n{tmp_path}/key,,\n../../../link/key,,\n"
    own = {**list_files("one", "1.0"), **list_files("two", "1.0", extra_files={"common/__init__.py": ""})}
    files = {path: text.replace("{extra}", extra) for path, text in (own | files).items()}
    write_files(venv / SITE, {path: text + f"{path},,\n" * path.endswith("RECORD") for path, text in files.items()})
    write_files(tmp_path, {"key": "secret"})
    (venv / "link").symlink_to(tmp_path)
    assert link_packages(venv, ["one", "two"], tmp_path / "new") == linked
    assert (tmp_path / "key").stat().st_nlink == 1


@pytest.mark.parametrize(("has_overlay", "limit"), [(True, None), (False, 100)])
def test_copies_must_fit_the_memory_of_each_process(has_overlay, limit):
    assert compute_max_copy_bytes(Sandbox(scratch_bytes=200, has_overlay=has_overlay)) == limit


def test_small_files_count_as_they_are_unpacked():
    snapshot = ContentRef(cid="bafk", size_bytes=50)
    CopyLimit(100, SimpleNamespace(measure=lambda _: 150)).check(snapshot)
    with pytest.raises(TaskFailed, match=r"input_too_large: the shared files take 101 bytes, .* no overlay"):
        CopyLimit(100, SimpleNamespace(measure=lambda _: 151)).check(snapshot)
