"""Sent code whose root directory is on its worker's disk, as that of commands is."""

import os

import msgspec
import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from swarm.content.calls import CODE_KIND, SUPERVISED_LABEL, Call, SentCode
from swarm.content.locations import Location
from swarm.wire import NewTask, Requires
from swarm.worker.metering import CHILDREN_DIRECTORY
from tests.acceptance.calls import build_archive, failure, result

SOURCE = """
import os, pwd, signal, tempfile
from pathlib import Path

import swarm
from swarm.apps.functions.exceptions import WorkerFault


def write(file, megabytes):
    os.posix_fallocate(file.fileno(), 0, megabytes * 1_000_000)


def look():
    os.makedirs("/home/alice/project", exist_ok=True)
    paths = ("/home/alice/project", "/tmp", os.environ["HOME"], tempfile.gettempdir())
    Path("/tmp/output").write_text("saved")
    devices = sorted({os.stat(path).st_dev for path in paths})
    return os.getpid(), pwd.getpwuid(os.getuid()).pw_name, devices, swarm.File("/tmp/output")


def leave_traps(target):
    os.symlink(target, "/link")
    os.mkdir("/locked")
    Path("/locked/file").touch()
    os.chmod("/locked", 0)
    os.system("mkdir -p /tmp" + "/deep" * 100)
    os._exit(1)


def fill(is_deleted):
    with tempfile.TemporaryFile() if is_deleted else tempfile.NamedTemporaryFile() as file:
        write(file, 150)
        signal.pause()


def need(directory):
    if not os.path.isdir(directory):
        raise WorkerFault("its disk is full")
    return directory
"""


@pytest.fixture
def submit(lab):
    """Return a function that submits a call of ``SOURCE`` with one attempt. All calls belong to one job."""
    client = lab.connect()
    with swarm.Pool(client=client, accept_gaps=True) as pool:
        pool.put(__file__)  # creates the job
        archive = build_archive({"code": None, "code/job.py": SOURCE.encode(), "lock.json": b"{}"})
        bundle = client.upload_input(pool.job, archive)
        futures = []

        def submit(name, *arguments, labels=()):
            code = SentCode(bundle=bundle, location=Location("job", name), is_on_disk=True)
            encoded = msgspec.json.encode([arguments, {}]).decode()
            spec = msgspec.to_builtins(Call(function=f"disk.{name}", number=len(futures), arguments=encoded, code=code))
            requires = Requires(labels=(SUPERVISED_LABEL, *labels))
            new = NewTask(kind=CODE_KIND, spec=spec, max_attempts=1, requires=requires)
            futures.append(pool.get_future(*client.submit([new], job=pool.job).tasks))
            futures[-1].exception(TEST_TIMEOUT_S)
            return futures[-1]

        yield submit


def test_calls_share_a_root_on_disk_which_is_deleted_without_following_links(lab, submit):
    children = lab.worker.data / CHILDREN_DIRECTORY
    pid, user, devices, file = result(submit("look"))
    assert (user, devices, file.size_bytes) == ("swarm", [children.stat().st_dev], len("saved"))
    assert result(submit("look"))[0] == pid

    assert failure(submit("leave_traps", str(lab.home))).reason == "crashed"
    assert [*children.glob("*/*/locked"), *children.glob("*/*/deep")] == []
    assert (lab.home / "diary.txt").exists()


@pytest.mark.parametrize("is_deleted", [False, True])
def test_call_that_fits_on_no_worker_fails_with_the_limit(submit, is_deleted):
    error = failure(submit("fill", is_deleted))
    assert (error.reason, "--max-disk of 100" in str(error)) == ("worker_fault", True)


def test_fault_of_a_worker_costs_no_attempt_while_there_is_another(lab, submit):
    error = failure(submit("need", "/nowhere"))
    assert (error.reason, "its disk is full; fix that" in str(error)) == ("worker_fault", True)

    lab.start_worker("bare", "--accept-code", "--sandbox", "off", "--max-disk", "50MB", "--label", "bare")
    for _ in range(3):  # more failures would get the shared worker blamed
        assert result(submit("need", os.fspath(lab.home))) == os.fspath(lab.home)
    assert "--max-disk of 50" in str(failure(submit("fill", False, labels=["bare"])))
