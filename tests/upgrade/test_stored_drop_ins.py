"""Today's worker runs the drop-ins' tasks that version 0.4.0 stored, and today's caller resumes its runs."""

import base64
import io
import os
import pickletools
import re
import sys
import tarfile
from pathlib import Path

import pytest

import swarm
from swarm.client import Client
from swarm.content import dropin_format
from swarm.content.cid import raw_cid
from swarm.content.serialization.codec import Codec
from tests.acceptance.harness import PROJECT, Scene, until
from tests.patience import TEST_TIMEOUT_S
from tests.upgrade import releases
from tests.upgrade.store_drop_ins import OUTPUT, install_metadata, start_program
from tests.upgrade.store_functions import ROOT_OPTIONS, find_job

pytestmark = [
    pytest.mark.long,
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


@pytest.fixture(scope="module")
def homes(tmp_path_factory):
    directory = tmp_path_factory.mktemp("drop_ins")
    with tarfile.open(Path(__file__).with_name("format_7.drop_ins.tar.xz")) as archive:
        archive.extractall(directory, filter="tar")
    for path in directory.glob("*/.local/state/**/*"):  # journals expire after a week
        os.utime(path)
    return directory


@pytest.fixture(scope="module")
def root(homes):
    with Scene(homes / "remote") as scene:
        yield scene.root(*ROOT_OPTIONS)


@pytest.fixture(scope="module")
def tasks(root):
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


def test_local_run_resumes(homes):
    assert "Reused the results of 2 of 5 calls." in resume(homes / "local", None)


@pytest.mark.usefixtures("tasks")
def test_remote_run_resumes_with_the_results_of_both_releases(homes, root):
    messages = resume(homes / "remote", root)

    assert "Reused the results of 4 of 5 calls." in messages
    assert "saved matcha" in messages
    files = {path.stem: path.read_text() for path in (homes / "remote/project/results").iterdir()}
    assert files == {tea: f"<p>{price}</p>" for tea, price in PRICES.items()}
    with Client(root.url, root.operator_key) as client:
        newest = max(client.tasks(), key=lambda task: task.created_at)
        _, calls, *_ = read_arguments(newest.spec, str)
    assert calls.endswith(b"swarm-format:1")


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
    # The recorded program has no packages. test_mixed_releases.py sends the options of one.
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
                pushed.append(argument)
