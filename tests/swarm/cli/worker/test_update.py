"""The parts of ``--auto-update`` that need no installed worker. See also ``tests/acceptance/test_auto_update.py``."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from swarm.cli.worker.installation import remove_old_versions
from swarm.cli.worker.program import main
from swarm.cli.worker.update.watch import UpdateWatch
from swarm.errors import ConfigurationError
from swarm.installer.selection import read_selection, restore_selection
from swarm.ipfs import index_file, small_blocks
from swarm.system.process.portable import lock_file
from swarm.wire import Hello
from swarm.worker.embed import Worker
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.lease_table import Lease, Stage
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.outbox import journal
from swarm.worker.payments import voucher_store
from swarm.worker.settings import WorkerSettings

LINK = "http://127.0.0.1:1/join"


def select(home: Path, name: str, minor: int) -> None:
    site_packages = home / f"lib/python3.{minor}/site-packages"
    library = home / f"python-{name}/lib/python3.{minor}"
    for directory in (site_packages, home / "bin", home / f"packages-{name}", library):
        directory.mkdir(parents=True, exist_ok=True)
    (home / f"python-{name}/python3").touch()
    (site_packages / "task-swarm.pth").write_text(f"packages-{name}")
    (home / "pyvenv.cfg").write_text(f"home = python-{name}")
    (home / "bin/python").unlink(missing_ok=True)
    (home / "bin/python").symlink_to(home / f"python-{name}/python3")


@pytest.mark.slow
@pytest.mark.parametrize("command", [(), ("install-service",)])
def test_option_is_refused_unless_the_line_has_installed_the_worker(tmp_path, capfd, command):
    assert main([*command, LINK, "--auto-update", "--data", str(tmp_path / "data")]) == 2
    assert "--auto-update needs a worker that the one-line installer has installed" in capfd.readouterr().err
    assert not (tmp_path / "data").exists()


def test_embedded_worker_cannot_update_itself():
    with pytest.raises(ConfigurationError, match="cannot update itself"):
        Worker(LINK, settings=WorkerSettings(auto_update=True))


@pytest.mark.parametrize(
    ("stage", "is_connected", "waits"),
    [
        (Stage.RUNNING, False, True),
        (Stage.UPLOADING, True, True),
        (Stage.UPLOADING, False, False),
        (Stage.SUSPENDED, True, False),
        (Stage.SUSPENDED, False, False),
    ],
)
async def test_update_waits_only_for_tasks_that_can_finish(tmp_path, autojump_clock, stage, is_connected, waits):
    hello = Hello(version="1", kinds={})
    concurrency = Concurrency(requests=1, processes=1)
    machine = StateMachine(boot="boot-0001", hello=hello, instance="alice", now=0.0, concurrency=concurrency)
    machine.leases.add(Lease(task="1", fence=1, acknowledged_at=0, lease_s=60, granted_at=0, stage=stage))
    update = SimpleNamespace(script=SimpleNamespace(version="99.0.0"))
    watch = UpdateWatch(settings=WorkerSettings(), say=print, is_replaced=bool, on_joined=bool, update=update)

    with trio.move_on_after(10) as scope:
        await watch.wait(SimpleNamespace(connected=is_connected), machine, tmp_path)

    assert scope.cancelled_caught == waits


@pytest.mark.parametrize("minor", [13, 14])
def test_rollback_restores_the_interpreter_too(tmp_path, minor):
    select(tmp_path, "old", 13)
    previous = read_selection(tmp_path)
    select(tmp_path, "new", minor)

    restore_selection(tmp_path, previous)

    assert (tmp_path / "bin/python").readlink() == tmp_path / "python-old/python3"
    assert (tmp_path / "pyvenv.cfg").read_text() == "home = python-old"
    assert (tmp_path / "lib/python3.13/site-packages/task-swarm.pth").read_text() == "packages-old"
    assert read_selection(tmp_path) == previous


def test_selected_and_running_versions_are_not_removed(tmp_path):
    for name in ("unused", "running", "selected"):
        select(tmp_path, name, 13)

    with (tmp_path / "packages-running/in-use.lock").open("a+") as lock:
        lock_file(lock.fileno(), is_shared=True)
        remove_old_versions(tmp_path)

    remaining = sorted(path.name for path in tmp_path.glob("*-*"))
    assert remaining == ["packages-running", "packages-selected", "python-selected"]


def test_added_packages_are_removed_with_their_python(tmp_path):
    select(tmp_path, "old", 13)
    (tmp_path / "bin/python3.13").symlink_to(tmp_path / "python-old/python3")
    (tmp_path / "lib/python3.13/site-packages/task-swarm.pth").unlink()
    select(tmp_path, "new", 14)

    with (tmp_path / "python-old/in-use.lock").open("a+") as lock:
        lock_file(lock.fileno(), is_shared=True)
        remove_old_versions(tmp_path)
        assert (tmp_path / "lib/python3.13/site-packages").exists()
    remove_old_versions(tmp_path)

    assert [path.name for path in (*tmp_path.glob("lib/*"), *tmp_path.glob("bin/*"))] == ["python3.14", "python"]


def test_the_previous_release_can_open_what_a_failed_trial_has_opened():
    versions = [module.SCHEMA_VERSION for module in (journal, voucher_store, index_file, small_blocks)]
    assert versions == [1, 1, 1, 1], "first make --trial leave the file at its old version; see swarm.cli.worker.update"
