"""Today's worker runs the drop-ins' tasks that 0.4.0 to 0.8.0 stored, and today's caller resumes their runs."""

import base64
import io
import os
import pickletools
import re
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Scene, until
from swarm.content import dropin_format
from swarm.content.serialization.codec import Codec
from swarm.ipfs.cid import raw_cid
from tests.upgrade import releases
from tests.upgrade.recordings import extract_recording
from tests.upgrade.store_drop_ins import IN_PLACE, OUTPUT, install_metadata, interrupt, manage_hosts, start_program
from tests.upgrade.store_functions import ROOT_OPTIONS, find_job

pytestmark = [
    pytest.mark.slow,
    pytest.mark.xdist_group("recorded-drop-ins"),
    pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the recorded pickles have bytecode of Python 3.11"),
]

LATER_OUTPUT = """\
quoting matcha
Quote(price=Decimal('18.00'), currency='EUR', mark=)
quoting sencha
Quote(price=Decimal('11.00'), currency='EUR', mark=)
UnknownTea('mate', Quote(price=Decimal('0'), currency='EUR', mark=))
"""
PRICES = {"assam": "6.20", "ceylon": "8.00", "matcha": "18.00", "sencha": "11.00"}
HOST_INPUTS = "host/task-swarm-workers-*/*/worker/inputs"
ARCHIVES = {
    "0.4.0": "format_7.drop_ins.tar.xz",
    "0.5.0": "release_0.5.0.drop_ins.tar.xz",
    "0.6.0": "release_0.6.0.drop_ins.tar.xz",
    "0.7.0": "format_8.drop_ins.tar.xz",
    "0.8.0": "release_0.8.0.drop_ins.tar.xz",
}
WITH_HOSTS = ["0.5.0", "0.6.0", "0.7.0", "0.8.0"]
WITH_ADDED_HOSTS = ["0.6.0", "0.7.0", "0.8.0"]


def unpack(version, directory):
    extract_recording(ARCHIVES[version], directory)
    for path in directory.rglob("*"):  # journals, private roots and caches expire
        os.utime(path, follow_symlinks=False)
    archives = directory.parent / "for-hosts"  # shared by all tests, because packing a host's packages takes seconds
    archives.mkdir(mode=0o700, exist_ok=True)
    for home in directory.iterdir():
        (cache := home / ".cache/task-swarm").mkdir(mode=0o700, parents=True)
        (cache / "for-hosts").symlink_to(archives)
    return directory


@pytest.fixture(scope="module")
def host_packages(tmp_path_factory):
    return tmp_path_factory.mktemp("host_packages")


@pytest.fixture(scope="module", params=ARCHIVES)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def homes(release, tmp_path_factory):
    return unpack(release, tmp_path_factory.mktemp("drop_ins"))


@pytest.fixture(scope="module")
def root(homes):
    with Scene(homes / "remote") as scene:
        yield scene.root(*ROOT_OPTIONS)


@pytest.fixture(scope="module")
def tasks(root, needs_sandbox):
    """The recorded tasks, after today's worker has run those that were pending."""
    job = find_job(root, "drop_in_program")["id"]
    assert root.api.job(job)["counts"] == {"completed": 2, "pending": 3}
    releases.start_worker(root, PROJECT, name="bob")
    until(lambda: root.api.job(job)["counts"].keys() <= {"completed", "failed"}, "the pending tasks")
    return [root.api.task(task["id"]) for task in root.api.tasks_of(job)]


def resume(home, root):
    """Resume the program, check its output, and return its messages."""
    install_metadata(home, swarm.__version__)
    program = start_program(home, PROJECT, root, "--resume")
    output, messages = program.communicate("\n", TEST_TIMEOUT_S)
    recorded = (home / OUTPUT).read_text()
    assert output.startswith(recorded), messages  # the marks are random, so these calls have not run again
    later = re.sub(r"mark='\w*'", "mark=", output.removeprefix(recorded))
    assert sorted(later.splitlines()) == sorted(LATER_OUTPUT.splitlines()), messages
    return messages


def resume_on_host(home, shared):
    """Do the same on a host. Recordings lack its third-party packages, so the tests unpack and compile those once."""
    cache = home / "host/.cache/task-swarm/hosts"
    link_packages(shared, cache)
    messages = resume(home, None)
    link_packages(cache, shared)
    return messages


def link_packages(source, target):
    for packages in source.glob("packages-*"):
        if not (target / packages.name).exists():
            shutil.copytree(packages, target / packages.name, copy_function=os.link)


def resume_unsandboxed(home, version):
    """Do the same for calls that ran on the program's own files. Their records are incomplete up to 0.5.0."""
    if version not in ("0.4.0", "0.5.0"):
        messages = resume(home, None)
        assert "Reused the results of 2 of 5 calls." in messages
        return messages
    install_metadata(home, swarm.__version__)
    output, messages = start_program(home, PROJECT, None, "--resume").communicate("\n", TEST_TIMEOUT_S)
    expected = (home / OUTPUT).read_text() + LATER_OUTPUT
    lines = [sorted(re.sub(r"mark='\w*'", "mark=", text).splitlines()) for text in (output, expected)]
    assert lines[0] == lines[1], messages
    assert "run again, because an older version" in " ".join(messages.split())
    assert "Reused" not in messages
    return messages


def check_files(home):
    files = {path.stem: path.read_text() for path in (home / "project/results").iterdir()}
    assert files == {tea: f"<p>{price}</p>" for tea, price in PRICES.items()}


@pytest.mark.sandbox
@pytest.mark.parametrize("version", WITH_HOSTS)
def test_run_in_place_resumes_from_its_private_root(version, tmp_path):
    home = unpack(version, tmp_path) / "in-place"
    for notices in home.glob(".local/state/task-swarm/notices/*"):  # a warm run does not report the host's mode
        notices.unlink()

    assert "joined in place" in resume_unsandboxed(home, version)


@pytest.mark.sandbox
@pytest.mark.parametrize("version", WITH_HOSTS)
def test_run_on_a_host_resumes_from_its_private_root(version, tmp_path, host_packages):
    home = unpack(version, tmp_path) / "on-host"
    cached = {path: path.read_bytes() for path in home.glob(f"{HOST_INPUTS}/*/data")}

    messages = resume_on_host(home, host_packages)

    assert "Reused the results of 2 of 5 calls." in messages
    assert "without a sandbox" not in messages
    check_files(home)
    assert cached
    assert {path: path.read_bytes() for path in cached} == cached


@pytest.mark.sandbox
@pytest.mark.parametrize("version", WITH_ADDED_HOSTS)
def test_added_hosts_are_listed(version, tmp_path):
    listing = manage_hosts(unpack(version, tmp_path) / "added-host", PROJECT, "list")

    rows = [re.split(" {2,}", line)[:3] for line in listing.splitlines()[1:] if not line.startswith(" ")]
    assert rows == [[IN_PLACE, "1", "in place"], ["lab1", "1", "sandbox"]]
    assert "unknown" not in listing  # each name still leads to the host that was added


@pytest.mark.sandbox
@pytest.mark.parametrize("version", WITH_ADDED_HOSTS)
def test_run_on_an_added_host_resumes_without_options_for_its_files(version, tmp_path, host_packages):
    home = unpack(version, tmp_path) / "added-host"

    assert "Reused the results of 2 of 5 calls." in resume_on_host(home, host_packages)

    check_files(home)


@pytest.mark.git
@pytest.mark.sandbox
def test_host_gets_the_new_worker_and_keeps_the_programs_environment(tmp_path):
    """The recording has no third-party packages, so the release itself fills this host's cache."""
    home = tmp_path / "on-host"
    interrupt(releases.extract_release("0.6.0", tmp_path / "release"), "0.6.0", home)
    cache = home / "host/.cache/task-swarm/hosts"
    earlier = set(cache.iterdir())
    (build,) = [path.read_text() for path in home.glob(f"{HOST_INPUTS}/*/build-id")]

    assert "Reused the results of 2 of 5 calls." in resume(home, None)

    check_files(home)
    packages, worker = sorted(set(cache.iterdir()) - earlier)
    assert (packages / "btclib_secp256k1").is_dir()  # that release signed with another package
    assert f'__version__ = "{swarm.__version__}"' in (worker / "swarm/__init__.py").read_text()
    assert [path.read_text() for path in home.glob(f"{HOST_INPUTS}/*/build-id")] == [build]


@pytest.mark.sandbox
def test_local_run_resumes(release, homes):
    resume_unsandboxed(homes / "local", release)


@pytest.mark.usefixtures("tasks")
def test_remote_run_resumes_with_the_results_of_both_releases(homes, root):
    messages = resume(homes / "remote", root)

    assert "Reused the results of 4 of 5 calls." in messages
    assert "saved matcha" in messages
    check_files(homes / "remote")


@pytest.mark.sandbox
def test_tasks_that_require_retired_labels_run_and_their_program_resumes(tmp_path):
    home = unpack("0.7.0", tmp_path) / "spot-checked"
    install_metadata(home, swarm.__version__)
    with closing(sqlite3.connect(home / "root-data/ledger.sqlite")) as ledger, ledger:
        ledger.execute("UPDATE workers SET hello = '{}'")  # or spot checks would wait 30 s for the recorded worker
    with Scene(home) as scene:
        root = scene.root(*ROOT_OPTIONS)
        job = find_job(root, "spot_checked_program")["id"]
        assert root.api.job(job)["counts"] == {"completed": 1, "pending": 2}
        releases.start_worker(root, PROJECT, name="bob")
        until(lambda: root.api.job(job)["counts"] == {"completed": 3}, "the pending tasks")

        output, messages = start_program(home, PROJECT, root, "--resume").communicate("\n", TEST_TIMEOUT_S)

    assert output == "[7]\n[[7, 33], [7, 33, 64]]\n", messages
    assert "Reused the results of 3 of 3 calls." in messages


def test_format_lists_the_names_in_the_recorded_tasks(root, tasks):
    downloads = root.scene.directory.glob("bob/worker-bob/**/pickle")  # only workers may read a job's inputs
    inputs = {raw_cid(data): data for data in map(Path.read_bytes, downloads)}
    pickles = [data for task in tasks for data in list_pickles(task["spec"], inputs)]
    names = {name for data in pickles for name in list_globals(data) if name[0].partition(".")[0] == "swarm"}
    names |= {(task["spec"]["code"]["location"]["module"], task["spec"]["code"]["location"]["name"]) for task in tasks}

    listed = {(module, name) for module, functions in dropin_format.FUNCTIONS.items() for name in functions}
    from_cloudpickle = {name for name in names if name[0].startswith(f"{dropin_format.CLOUDPICKLE}.")}
    assert from_cloudpickle
    assert names - from_cloudpickle <= listed
    # The recorded program has no packages.
    assert listed - names == {("swarm.dropin.library_options", "apply_options")}


def read_arguments(spec, read_file):
    args, _ = Codec().decode_arguments(base64.b64decode(spec["arguments"]), read_file)
    return args


def list_pickles(spec, inputs):
    """Return a task's parts, and its layers, which share one memo."""
    parts, _, _, layers, *_ = read_arguments(spec, lambda file: inputs[file.cid])
    return [*parts, b"".join(layers)]


def list_globals(data):
    """Yield the module and the name of each global in some pickles, without loading them."""
    memo = []
    pushed = [None, None]
    stream = io.BytesIO(data)
    while stream.tell() < len(data):
        for opcode, argument, _ in pickletools.genops(stream):
            if opcode.name == "MEMOIZE":
                memo.append(pushed[-1])
            elif opcode.name in ("BINGET", "LONG_BINGET"):
                pushed.append(memo[argument])
            elif opcode.name == "STACK_GLOBAL":
                yield tuple(pushed[-2:])
                pushed.append(None)
            elif opcode.name != "FRAME":
                if isinstance(argument, bytes) and argument.startswith(b"\x80\x05"):  # 0.6.0 nests pickles
                    yield from list_globals(argument)
                pushed.append(argument)
