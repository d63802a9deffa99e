"""The root and other readers check, compare and display binary results without rebuilding their values."""

import collections
import datetime as dt
import decimal
import hashlib
import itertools
import random
from pathlib import Path

import numpy as np
import orjson
import pandas as pd
import pyarrow as pa
import pytest

from swarm.content.serialization.codec import Codec, Encoding
from swarm.content.serialization.files import File
from swarm.content.serialization.nans import normalize_nans
from swarm.content.serialization.records import digest_record, is_binary, is_well_formed, to_json_record
from tests.swarm.content.serialization.samples import (
    FRAME,
    LEAVES,
    PARIS,
    RECORDS,
    Colour,
    Frozen,
    Pair,
    encode,
    generate_released,
)

OTHER_NAN = np.frombuffer(b"\x01\0\0\0\0\0\xf8\xff", "<f8")[0]
MATRIX = np.arange(6.0).reshape(2, 3)


def digest(value):
    return digest_record(normalize_nans(encode((value,))))


def with_dirty_padding(array):
    dirty = np.full(array.nbytes, 0xFF, np.uint8).view(array.dtype)
    for name in array.dtype.names:
        dirty[name] = array[name]
    return dirty


def arrow_series(*chunks):
    return pd.Series(pd.arrays.ArrowExtensionArray(pa.chunked_array(chunks)))


@pytest.mark.parametrize(
    ("left", "right"),
    [
        ({"a": b"x", "b": b"y"}, {"b": b"y", "a": b"x"}),
        ({1: MATRIX, (2,): None}, {(2,): None, 1: MATRIX}),
        ({0, 8, None}, {None, 8, 0}),
        (float("nan"), float(OTHER_NAN)),
        (np.array([np.nan, 1]), np.array([OTHER_NAN, 1])),
        (MATRIX, np.asfortranarray(MATRIX)),
        (MATRIX[:, ::2], MATRIX[:, ::2].copy()),
        (RECORDS, with_dirty_padding(RECORDS)),
        (FRAME, pd.concat([FRAME[:1], FRAME[1:]])),
        (pd.Series([1, None], dtype="Int8"), pd.Series([1, 5], dtype="Int8").mask([False, True])),
        (arrow_series(["a", None, "bc"]), arrow_series(pa.array(["x", "a", None])[1:], ["bc"])),
        (arrow_series([True, False]), arrow_series(pa.array([True, False, True, True])[:2])),
    ],
)
def test_equal_values_have_equal_digests(left, right):
    assert digest(left) == digest(right)


def test_different_values_have_different_digests():
    lookalikes = [1, 1.0, "NaN", {"$dict": "NaN"}, [1], (1,), {1}, frozenset({1}), {1: 2}, {"1": 2}, [[1, 2]], b"a"]
    orders = [collections.OrderedDict(a=1, b=2), collections.OrderedDict(b=2, a=1)]
    values = [*lookalikes, *orders, MATRIX, MATRIX.reshape(3, 2), MATRIX + 1, b"a" * 4_000_000, b"b" * 4_000_000]
    for group in (values, LEAVES):
        digests = [digest(value) for value in group]
        for (left, left_digest), (right, right_digest) in itertools.combinations(zip(group, digests, strict=True), 2):
            assert left_digest != right_digest or repr(left) == repr(right)


def test_released_values_have_their_json_form_and_digest():
    rng = random.Random(2)
    codec = Codec(keeps_tuples=False)
    for _ in range(200):
        value = [generate_released(rng, 3), "x" * 20_000]
        record = encode(value, codec)
        document = orjson.loads(codec.encode_result(value, Encoding.JSON_IF_POSSIBLE).data)
        assert is_binary(record)
        assert repr(to_json_record(record)) == repr(document)
        assert digest_record(record) == hashlib.sha256(orjson.dumps(document, option=orjson.OPT_SORT_KEYS)).hexdigest()


def test_every_supported_value_is_well_formed_and_has_a_json_form():
    for value in LEAVES:
        record = encode((value,))
        assert is_well_formed(record)
        assert not is_well_formed(record[:-1])
        document = to_json_record(record)
        assert orjson.loads(orjson.dumps(document)) == document


@pytest.mark.parametrize(
    ("value", "form"),
    [
        ((1, {2}, -float("inf"), "\ud800"), [1, [2], "-Infinity", "\\ud800"]),
        ({1: 2j}, [[1, {"real": 0.0, "imag": 2.0}]]),
        ({dt.date(2020, 1, 2): 1, "2020-01-02": 2}, [["2020-01-02", 1], ["2020-01-02", 2]]),
        ([decimal.Decimal("1.10"), Path("a/b"), collections.Counter("aa")], ["1.10", "a/b", {"a": 2}]),
        (dt.datetime(2025, 10, 26, 2, 30, tzinfo=PARIS, fold=1), "2025-10-26T02:30:00+01:00"),
        (Frozen(Pair(Colour.RED)), {"value": {"left": "RED", "right": None}}),
        (File(__file__), {"$file": ["test_records.py", 0]}),
        ([np.float32(1.5), np.array([1, 2], ">i2"), np.array([np.nan])], [1.5, [1, 2], ["NaN"]]),
        (np.eye(2, dtype=bool), {"dtype": "|b1", "shape": [2, 2], "data": [True, False, False, True]}),
        (np.datetime64(3, "D"), {"dtype": "<M8[D]", "shape": [], "data": [3]}),
        (
            FRAME[["int", "text"]],
            {
                "columns": ["int", "text"],
                "index": {"start": 0, "stop": 3, "step": 1},
                "data": [[1, 2, 3], ["a", None, "é"]],
                "attrs": {},
            },
        ),
    ],
)
def test_json_forms(value, form):
    assert to_json_record(encode(value)) == {"result": form}
