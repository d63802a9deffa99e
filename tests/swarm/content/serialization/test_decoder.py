"""The decoder treats a record as untrusted, and works without the optional packages."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.tied import tied
from swarm.errors import MalformedInput
from tests.swarm.content.serialization import fuzz
from tests.swarm.content.serialization.samples import CODEC, FRAME, encode

RESULT = ["result", [None], [0], 0]


def run_python(*arguments, stdin=b""):
    process = subprocess.run(
        tied([sys.executable, *arguments]),
        input=stdin,
        cwd=Path(__file__).parents[4],
        capture_output=True,
        timeout=TEST_TIMEOUT_S,
        check=False,
    )
    assert process.returncode == 0, process.stderr.decode()
    return process.stdout.decode()


def array_nodes(dtype, shape, size_bytes=0):
    return [["list", shape, [], 0], ["numpy.array", [dtype, None, None], [1], size_bytes]]


@pytest.mark.slow
def test_damaged_records_raise_only_malformed_input():
    decoded = int(run_python("-m", fuzz.__name__, "1", "4000"))
    assert 400 < decoded < 3600


@pytest.mark.parametrize(
    ("nodes", "buffers", "message"),
    [
        (array_nodes("<f8", [10**6, 10**6]), b"", "does not match its shape"),
        (array_nodes("|V0", [10**12]), b"", "unsupported dtype"),
        (array_nodes("|O", [1], 8), b"A" * 8, "unsupported dtype"),
        (array_nodes("<U1", [1], 4), b"\xff" * 4, "invalid text"),
        ([*array_nodes("|S99999999", [0]), ["pandas.index", [None] * 3, [0], 0]], b"", "unsupported dtype"),
        ([["bytes", [], [], 10**9]], b"a", "truncated"),
        ([["bytearray", [10**10], [], 0]], b"", "wrong types"),
        ([["range", [0, 10**12, 1], [], 0], ["deque", [None, None], [0], 0]], b"", "wrong types"),
        ([["list", [], [], 0], *[["list", [None], [0], 0]] * 200], b"", "nested more than"),
        ([["rows", ["list", 1, "", 0, 0], [], 0]], b"", "invalid rows"),
        ([["instance", ["os.system", "", "true"], [], 0]], b"", "annotations do not name"),
        ([["dict", [], [], 0], ["defaultdict", [None, "eval"], [0], 0]], b"", "eval"),
        ([["zone", ["this/x"], [], 0]], b"", "unknown time zone"),
        ([["file", ["../a", 0], [], 0]], b"", "matching regex"),
        ([["file", ["a", -1], [], 0]], b"", "invalid index"),
    ],
)
def test_invalid_records_are_rejected(nodes, buffers, message):
    with pytest.raises(MalformedInput, match=message):
        CODEC.decode_result(fuzz.assemble([*nodes, RESULT], buffers), [(0, list)].__getitem__)


@pytest.mark.parametrize("head", [b"\x91" * 10**6, b"\xdd\xff\xff\xff\xff"], ids=["deep", "long"])
def test_invalid_messagepack_is_rejected(head):
    assert not fuzz.read(fuzz.assemble(head))


@pytest.mark.slow
def test_keys_with_colliding_hashes_are_rejected():
    count = 50_000
    keys = b"".join((index * sys.hash_info.modulus).to_bytes(10) for index in range(count))
    nodes = [*[["int", [], [], 10]] * count, ["set", [None] * count, list(range(count)), 0], RESULT]
    with pytest.raises(MalformedInput, match="colliding hashes"):
        CODEC.decode_result(fuzz.assemble(nodes, keys))


@pytest.mark.slow
@pytest.mark.parametrize(("package", "value"), [("numpy", np.eye(2)), ("pandas", FRAME), ("pyarrow", FRAME)])
def test_missing_package_is_named(package, value):
    program = f"""
import sys
from swarm.content.serialization import codec, nans, records
record = sys.stdin.buffer.read()
records.digest_record(nans.normalize_nans(record)), records.to_json_record(record)
codec.Codec().decode_result(codec.Codec().encode_result({{1j}}, codec.Encoding.JSON_IF_SMALL).data)
assert not {{"numpy", "pandas", "pyarrow", "httpx", "trio"}} & set(sys.modules)
sys.modules[{package!r}] = None
try:
    codec.Codec().decode_result(record)
except codec.MalformedInput as error:
    print(error)
"""
    assert f"the value needs {package}, which is not installed" in run_python("-c", program, stdin=encode(value))


def test_a_sender_cannot_give_numpy_a_memory_address():
    record = encode(SimpleNamespace(__array_interface__={"data": (1, False), "shape": (8,), "typestr": "|u1"}))
    with pytest.raises(MalformedInput, match="__array_interface__"):
        CODEC.decode_result(record)
