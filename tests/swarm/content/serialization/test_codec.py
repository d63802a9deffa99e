"""Values arrive unchanged, or are rejected with an error that says where they are and what to do."""

import collections
import dataclasses
import datetime as dt
import hashlib
import os
import random
import re
import time
import tracemalloc
import types
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

from swarm.content.call_values import MAX_DEPTH, InputFile, to_json
from swarm.content.serialization.codec import Codec, Encoding
from swarm.content.serialization.files import File
from swarm.errors import MalformedInput, UnsupportedValue
from tests.swarm.content.serialization.samples import (
    CODEC,
    FRAME,
    LEAVES,
    Frozen,
    Order,
    Pair,
    assert_same,
    encode,
    generate,
    generate_released,
    send,
)

INPUT = InputFile("bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku", 0, "a b.txt")
RELEASED = Codec(keeps_tuples=False)
MB = 10**6


class Zone(dt.tzinfo):
    def utcoffset(self, _):
        return dt.timedelta()


@dataclasses.dataclass
class Failure(Exception):
    code: int


def nest(depth, value):
    for _ in range(depth):
        value = [value]
    return value


def measure_peak(function):
    tracemalloc.start()
    try:
        return function(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_every_supported_type_arrives_unchanged():
    for value in [*LEAVES, *(FRAME[name] for name in FRAME), nest(MAX_DEPTH, b"x" * 20_000)]:
        assert_same(send(value), value)


@pytest.mark.slow
def test_nested_values_arrive_unchanged():
    rng = random.Random(1)
    for _ in range(400):
        value = generate(rng, 4)
        assert_same(send(value), value)


def test_received_frame_can_be_changed():
    frame = send(pd.DataFrame(np.eye(120)).assign(text="a", count=1))
    frame.loc[0, ["text", "count"]] = ["b", 2]
    frame["more"] = 3  # this would warn if the frame were fragmented
    assert frame.loc[:1, ["text", "count", "more"]].to_numpy().tolist() == [["b", 2, 3], ["a", 1, 3]]


def test_seed_gives_the_same_numbers():
    seed = np.random.SeedSequence().spawn(3)[2]
    assert np.random.default_rng(send(seed)).random() == np.random.default_rng(seed).random()


def test_json_equals_that_of_stored_tasks_and_results():
    rng = random.Random(1)
    digest = hashlib.sha256()
    for _ in range(1000):
        value = generate_released(rng, 3)
        digest.update(RELEASED.encode_result(value, Encoding.JSON_IF_POSSIBLE).data)
        digest.update(RELEASED.encode_arguments("f", [value, (INPUT,)], {"a": value}, Encoding.JSON_IF_POSSIBLE).data)
    # Computed with swarm/content/call_values.py of d1a8c662.
    assert digest.hexdigest() == "de4912780d5555213c0b90e72e357347f60c9af2e21a5168ce6e70e80da908e0"


@pytest.mark.parametrize(
    ("value", "binary_in"),
    [
        ({"a": [b"x", 2**70]}, set()),
        (b"x" * 20_000, {Encoding.JSON_IF_SMALL}),
        ("\0" * 3000, {Encoding.JSON_IF_SMALL}),
        ((1,), {Encoding.JSON_IF_SMALL, Encoding.JSON_IF_POSSIBLE}),
        ([None, 1.5, float("nan")] * 5, {Encoding.JSON_IF_SMALL, Encoding.JSON_IF_POSSIBLE}),
    ],
    ids=["small", "large", "escaped", "tuple", "nan"],
)
def test_choice_of_encoding(value, binary_in):
    for encoding in (Encoding.JSON_IF_SMALL, Encoding.JSON_IF_POSSIBLE):
        encoded = CODEC.encode_result(value, encoding)
        assert encoded.is_binary == (encoding in binary_in)
        assert_same(CODEC.decode_result(encoded.data), value)


@pytest.mark.parametrize("extra", [None, 1j])
def test_arguments(extra):
    kwargs = {"$int": [INPUT, extra]}
    encoded = CODEC.encode_arguments("f", (1, INPUT), kwargs, Encoding.JSON_IF_SMALL)
    assert encoded.inputs == (INPUT,)
    path = Path("/in")
    assert CODEC.decode_arguments(encoded.data, {INPUT: path}.__getitem__) == ([1, path], {"$int": [path, extra]})
    with pytest.raises(MalformedInput, match="the task does not list"):
        CODEC.decode_arguments(encoded.data, {}.__getitem__)


def test_directories_and_paths_are_reported():
    directory = InputFile(INPUT.cid, 1, "photos", is_directory=True)
    assert CODEC.encode_arguments("f", [directory], {}, Encoding.JSON_IF_POSSIBLE).is_binary
    encoded = CODEC.encode_arguments("f", [directory, Frozen(Path("a"))], {}, Encoding.JSON_IF_POSSIBLE)
    assert (encoded.inputs, encoded.paths) == ((directory,), (Path("a"),))


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ((1, (2,)), [1, [2]]),
        ({(1,): (2,)}, {(1,): [2]}),
        ([(1, 1.5)] * 3000, [[1, 1.5]] * 3000),
        ([{(1,)}, Pair((1,)), Frozen([(1,)])], [{(1,)}, Pair((1,)), Frozen([(1,)])]),
    ],
    ids=["json", "key", "rows", "kept"],
)
def test_tuples_become_lists_on_request(value, expected):
    codec = Codec(classes=CODEC.classes, keeps_tuples=False)
    encoded = codec.encode_result(value, Encoding.JSON_IF_SMALL)
    assert_same(codec.decode_result(encoded.data), expected)


@pytest.mark.parametrize(
    ("value", "message", "hint"),
    [
        ({"a": [0, object()]}, "the result['a'][1] has the unsupported type object", "built-in types"),
        (Order([Failure(1)]), "the result.item[0] has the unsupported type", "annotate the function's parameter"),
        ({len: 1}, "the result.keys() has", "functions and classes"),
        ({}.values(), "dict_values", "list()"),
        (collections.defaultdict(lambda: 0), "factory", "dict()"),
        (dt.datetime(2020, 1, 1, tzinfo=Zone()), "time zone", "ZoneInfo"),
        (np.array([1, object()]), "[1] has the unsupported type object", "built-in types"),
        (np.ma.array([1]), "MaskedArray", ".data and .mask"),
        (np.rec.array([(1, 2.5)]), "recarray", "asarray"),
        (pa.table({"id": [2**53 + 1], "price": [1.5]}), "Table", "its library's own format"),
        (types.MappingProxyType({"a": 1}), "mappingproxy", "dict()"),
        (collections.UserDict(a=1), "UserDict", "built-in types"),
        (time.gmtime(0), "struct_time", "any other state"),
        (memoryview(b"ab"), "memoryview", "bytes()"),
        (memoryview(np.eye(2)), "memoryview", "built-in types"),
        (np.zeros(1, np.dtype("f8", metadata={"unit": "m"})), "unsupported dtype", "tobytes"),
        (np.array([2**31], "u4").view("U1"), "invalid text", "tobytes"),
        (pd.arrays.ArrowExtensionArray(pa.array([1]).view(pa.date64())), "invalid Arrow column", "to_feather"),
        (np.zeros(1, [("a", "O")]), "unsupported dtype", "each field"),
        (pd.Series([1], dtype="Sparse[int]"), "SparseArray", "its library's own format"),
        (pd.Series([[1]], dtype=pd.ArrowDtype(pa.list_(pa.int8()))), "Arrow type list", "to_feather"),
        (pd.date_range("2020", periods=2, freq=pd.offsets.CDay(holidays=["2020-01-02"])), "frequency", "freq"),
        (INPUT, "cannot be returned", "swarm.File"),
        (File("/missing/a.txt"), "'a.txt' is missing", "keep the file"),
        (nest(MAX_DEPTH + 1, 0), "nested more than 100 levels", "contains itself"),
    ],
)
def test_unsupported_values_are_explained(value, message, hint):
    with pytest.raises(UnsupportedValue, match=re.escape(message)) as error:
        encode(value)
    assert hint in error.value.hint


@pytest.mark.parametrize(
    ("value", "is_lossless"),
    [(np.eye(2), True), (np.int8(1), True), (np.zeros(1, "M8[ns]"), False), (pd.Series({"a": 1}), False)],
)
def test_list_is_suggested_for_json_only_if_it_keeps_the_data(value, is_lossless):
    with pytest.raises(UnsupportedValue) as error:
        to_json(value, "the result")
    assert ("tolist" in error.value.hint) == is_lossless


def test_dataclass_with_hidden_state_is_rejected():
    with pytest.raises(UnsupportedValue, match="extends Exception"):
        encode(Failure(1), Codec(classes={"Failure": Failure}))


def test_receiver_must_have_the_same_class():
    record = encode(Pair(1))
    with pytest.raises(MalformedInput, match="annotations do not name"):
        Codec().decode_result(record)
    other = collections.namedtuple("Pair", "right left")
    with pytest.raises(MalformedInput, match="other fields"):
        Codec(classes=dict.fromkeys(CODEC.classes, other)).decode_result(record)


@pytest.mark.parametrize(
    "value",
    [[b"x" * MB] * 3000, ["x" * MB] * 3000, [{"a": "x" * MB}] * 3000, np.broadcast_to(0.0, 10**10)],
    ids=["bytes", "text", "rows", "array"],
)
def test_conversion_stops_at_the_size_limit(value):
    def refuse():
        with pytest.raises(UnsupportedValue, match="the size of the result exceeds the limit of 100 MB"):
            CODEC.encode_result(value, Encoding.JSON_IF_POSSIBLE)

    assert measure_peak(refuse)[1] < 120 * MB


def test_array_is_copied_once_in_each_direction():
    array = np.ones(10 * MB, np.uint8)
    record, encoding_peak = measure_peak(lambda: encode(array))
    _, decoding_peak = measure_peak(lambda: CODEC.decode_result(record))
    assert max(encoding_peak, decoding_peak) < 11 * MB


def test_returned_files_are_saved_where_the_caller_chooses(tmp_path):
    source = tmp_path / os.fsdecode(b"caf\xe9.txt")
    source.write_bytes(b"content")
    encoded = CODEC.encode_result({"a": [File(source), File(source)]}, Encoding.JSON_IF_SMALL)
    assert encoded.files == (source,)
    file, _ = CODEC.decode_result(encoded.data, [(7, lambda: iter([b"con", b"tent"]))].__getitem__)["a"]
    assert (file.name, file.path, file.size_bytes) == ("caf_.txt", None, 7)
    assert file.save(tmp_path) == tmp_path / "caf_.txt"
    assert file.save(tmp_path / "b").read_bytes() == File(source).save(tmp_path / "c").read_bytes() == b"content"
    with pytest.raises(FileNotFoundError, match="missing/caf_"):
        file.save(f"{tmp_path}/missing/")
    with pytest.raises(MalformedInput):
        CODEC.decode_result(encoded.data, [].__getitem__)


def test_failed_download_keeps_the_existing_file(tmp_path):
    path = tmp_path / "a"
    path.write_bytes(b"old")
    file = CODEC.decode_result(encode(File(path)), lambda _: (7, lambda: iter([b"con"])))
    with pytest.raises(MalformedInput, match="declared size"):
        file.save(path)
    assert [entry.read_bytes() for entry in tmp_path.iterdir()] == [b"old"]
