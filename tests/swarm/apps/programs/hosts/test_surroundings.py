"""The variables, results and files of calls that run in place."""

import os
import pickle
import random
import subprocess
import sys
import sysconfig

import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.functions.privacy.known import INITIAL_VARIABLES
from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.variables import VariableChanges
from swarm.apps.programs.encoding.results import pack_result, unpack_result
from swarm.apps.programs.private_directories import derive_result_key
from swarm.errors import MalformedInput


@pytest.mark.parametrize(
    ("name", "value", "in_sandbox"),
    [
        ("PATH", f"/home/alice/tools:{INITIAL_VARIABLES['PATH']}", "unportable"),
        ("TMPDIR", "scratch", "unportable"),
        ("CUDA_VISIBLE_DEVICES", "7", "unportable"),
        ("CUDA_VISIBLE_DEVICES", "-1", "portable"),
        ("MPLBACKEND", "svg", "portable"),
        ("MPLBACKEND", "module://matplotlib_inline.backend_inline", "ignored"),
        ("LD_LIBRARY_PATH", f"{sysconfig.get_path('purelib')}/cv2/../../lib64:", "ignored"),
    ],
)
def test_a_changed_variable_applies_in_place_and_is_judged_for_sandboxes(name, value, in_sandbox):
    environment = {**INITIAL_VARIABLES, name: value}

    changes = VariableChanges((), environment, SecretCheck(()), {})

    assert changes.in_place == {name: value}
    assert bool(changes.portable) == (in_sandbox == "portable")
    assert bool(changes.unportable) == (in_sandbox == "unportable")
    assert not VariableChanges([name], environment, SecretCheck([name]), {}).unportable


def test_changes_that_hosts_have_inherited_are_undone_and_secrets_stay():
    exported = {**INITIAL_VARIABLES, "PATH": "tools", "STAGE": "1"}
    environment = {**INITIAL_VARIABLES, "PYTHON_API_TOKEN": "k3Jx9QmZ7vTb2LwP5nRd"}

    changes = VariableChanges((), environment, SecretCheck(()), exported)

    assert changes.in_place == {"PATH": INITIAL_VARIABLES["PATH"], "STAGE": None}
    assert changes.portable == changes.unportable == {}


def test_a_pickle_is_loaded_only_with_its_commands_key(tmp_path):
    def load(packed, key):
        return unpack_result(packed, (), may_pickle=False, loads=pickle.loads, keys=[key])

    key = derive_result_key(tmp_path / "root", "a.py")
    signed = pack_result(random.Random(1), (), may_pickle=False, dumps=pickle.dumps, key=key)
    unsigned = pack_result(random.Random(1), (), may_pickle=True, dumps=pickle.dumps)

    assert load(signed, derive_result_key(tmp_path / "root", "a.py")).random() == random.Random(1).random()
    for refused in ((signed, derive_result_key(tmp_path / "root", "b.py")), (signed, ""), (unsigned, key)):
        with pytest.raises(MalformedInput, match="pickled result"):
            load(*refused)


CACHED = """
import os, pathlib, msgspec
from swarm.apps.programs.hosts.effects import Effects
from swarm.apps.programs.resuming.records import ABSENT, LENGTH_BYTES, Witnessed

paths = [pathlib.Path("client", name).absolute() for name in ("new/file", "replaced", "removed")]
def show():
    print(*(path.exists() and path.stat().st_size for path in paths))

os.system("cd server; echo >replaced; echo >removed")
show()
os.system("cd server; mkdir new; echo a >new/file; echo ab >part; mv part replaced; rm removed")
show()
record = msgspec.msgpack.encode(Witnessed(("job", 0), [], dict.fromkeys(map(bytes, paths), ABSENT), None))
Effects(lambda: None).add(len(record).to_bytes(LENGTH_BYTES) + record)
show()
"""


@pytest.mark.bindfs
@pytest.mark.sandbox
@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="needs a FUSE file system")
def test_a_tasks_files_are_visible_despite_the_file_systems_caches(tmp_path):
    script = """mkdir server client
        bindfs --no-allow-other -o negative_timeout=600,entry_timeout=600,attr_timeout=600 server client && "$@"
        umount client"""
    command = ["unshare", "-rm", "sh", "-c", script, "sh", sys.executable, "-c", CACHED]

    output = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TEST_TIMEOUT_S)

    assert output.splitlines() == ["False 1 1", "False 1 1", "2 3 False"]
