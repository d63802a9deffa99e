"""Values arrive bit for bit, and only their comparison ignores the bits of a NaN."""

import hashlib
import random
import struct
import sys

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
import pytz

from swarm.content.serialization.codec import Encoding
from swarm.content.serialization.layout import RESULT_TAG, RecordWriter
from swarm.content.serialization.nans import normalize_nans
from swarm.errors import MalformedInput
from tests.swarm.content.serialization.samples import CODEC, assert_same, encode, send

NUMBERS = ["i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "f2", "f4", "f8", "c8", "c16", "M8[ns]", "m8[s]"]
SIMPLE = [order + code for code in [*NUMBERS, "b1", "M8[D]", "m8[15m]", "S3", "V5", "U2"] for order in "<>"]
STRUCTURED = [
    [(dtype, dtype) for dtype in SIMPLE if "U" not in dtype],
    [("id", "u1"), ("points", [("xy", ">f4", (2, 3)), ("tag", "S3", (2,)), ("z", "c8")], (5,)), ("row", "f2", (300,))],
]


def generate_array(rng, dtype, count=240):
    """Return random bytes as an array. Some bytes are more frequent, so that NaNs and infinities occur."""
    dtype = np.dtype(dtype)
    if dtype.kind == "U":
        code_points = rng.choices(range(sys.maxunicode + 1), k=count * dtype.itemsize // 4)
        return np.array(code_points, dtype.str[0] + "u4").view(dtype)
    alphabet = bytes(range(256)) + b"\0\0\x7c\x7f\x80\xf0\xff\xff" * 64
    return np.frombuffer(bytes(rng.choices(alphabet, k=count * dtype.itemsize)), dtype)


def generate_results():
    rng = random.Random(1)
    arrays = [generate_array(rng, dtype) for dtype in [*SIMPLE, *STRUCTURED]]
    yield from arrays
    yield [b"\xff" * 9, {"nested": [array[:2] for array in arrays]}, np.array([arrays[-1], None], object)]
    yield [*generate_array(rng, "f4"), *generate_array(rng, "c16"), *arrays[-1][:3]]
    yield generate_array(rng, np.dtype("u1,f8,f2", align=True))
    yield ["long text" * 500_000, generate_array(rng, "f4", 40_000)]
    yield np.array([np.inf, -np.inf, -np.nan, -0.0, sys.float_info.max])


def echo(value):
    arguments = CODEC.encode_arguments("echo", [value], {}, Encoding.JSON_IF_SMALL).data
    (received,), _ = CODEC.decode_arguments(arguments, {}.__getitem__)
    return send(received)


@pytest.mark.parametrize("dtype", [*SIMPLE, *STRUCTURED])
def test_random_bytes_return_unchanged_in_arrays_and_scalars(dtype):
    array = generate_array(random.Random(1), dtype)
    for sent in (array, array[::-3], array.reshape(4, 6, 10).T, array[:0], array[0, ...], *array[:40]):
        got = echo(sent)
        assert (type(got), got.dtype, got.shape, got.tobytes()) == (type(sent), sent.dtype, sent.shape, sent.tobytes())


@pytest.mark.parametrize("dtype", NUMBERS)
def test_random_bytes_return_unchanged_in_columns(dtype):
    array = generate_array(random.Random(2), dtype)
    for sent in (pd.Series(array), pd.DataFrame(array.reshape(-1, 2)), pd.DataFrame(array.reshape(-1, 40))):
        assert echo(sent).to_numpy().tobytes() == array.tobytes()
    if array.dtype.kind != "c":
        column = pa.array(echo(pd.arrays.ArrowExtensionArray(pa.array(array))))
        assert column.to_numpy().tobytes() == array.tobytes()
    if dtype in ("f4", "f8"):
        assert echo(pd.Index(array)).to_numpy().tobytes() == array.tobytes()
        masked = echo(pd.arrays.FloatingArray(array, np.arange(len(array)) == 0))
        assert masked[1:].to_numpy(dtype).tobytes() == array[1:].tobytes()


def test_random_bytes_return_unchanged_in_python_numbers():
    data = generate_array(random.Random(3), "f8").tobytes()
    floats = memoryview(data).cast("d").tolist()
    for got in (echo(floats), map(echo, floats), (echo(complex(0, number)).imag for number in floats)):
        assert struct.pack(f"{len(floats)}d", *got) == data


def test_fields_that_a_selection_hides_are_not_sent():
    users = np.array([(b"ada", b"secret")], [("name", "S3"), ("password", "S6")])
    assert b"secret" not in encode(users[["name"]])


def test_normalized_records_equal_those_of_version_0_3_0():
    records = b"".join(normalize_nans(encode(value)) for value in generate_results())
    # Computed with the encoder of 9d0fdfe1, which normalized every array.
    assert hashlib.sha256(records).hexdigest() == "1bfc6fb39778b7bbaedbbf4b2bb6923cad6bd56dfcec1fffaadce7d3e21a74e7"


@pytest.mark.parametrize(("offset", "size_bytes"), [(-4, 4), (4, 4), (0, 2), (0, 8), (0, 0)])
def test_field_outside_of_its_array_is_not_normalized(offset, size_bytes):
    writer = RecordWriter()
    nan = memoryview(b"\xff" * 4)
    writer.add("bytes", [], buffer=nan)
    for items in (["a"], ["<f4"], [offset]):
        writer.add("list", items)
    writer.add("list", [None, None, None, size_bytes, False], [0, 1, 2])
    writer.add("numpy.scalar", [None], [0], nan)
    writer.add("bytes", [], buffer=nan)
    writer.add(RESULT_TAG, [None] * 3, [0, 1, 2])
    assert normalize_nans(writer.finish()) == writer.finish()


def test_dtype_that_would_take_too_long_is_not_normalized():
    dtype = np.dtype("f2")
    for _ in range(14):
        dtype = np.dtype([("pair", dtype, (2,))])
    record = encode(np.frombuffer(b"\xff" * dtype.itemsize, dtype))
    assert normalize_nans(record) == record


@pytest.mark.parametrize(("day", "needs_pytz"), [("1930-07-01", True), ("2024-07-01", False), ("2040-07-01", True)])
def test_local_time_in_a_pytz_zone_is_kept_or_refused(day, needs_pytz, monkeypatch):
    index = pd.DatetimeIndex([day, None]).tz_localize(pytz.timezone("Europe/Berlin"))
    assert echo(index).tz is index.tz
    assert echo(index[0]).tz is index[0].tz
    records = {str(value): encode(value) for value in (index, index[0])}
    monkeypatch.setitem(sys.modules, "pytz", None)
    for text, record in records.items():
        if needs_pytz:
            with pytest.raises(MalformedInput, match="needs pytz"):
                CODEC.decode_result(record)
        else:
            assert str(CODEC.decode_result(record)) == text


def test_index_keeps_its_frequency_across_a_clock_change():
    hourly = pd.Series(1, pd.date_range("2024-04-24", periods=120, freq="h", tz="Africa/Cairo"))
    daily = pd.Series(1, pd.date_range("2024-03-29", periods=5, freq="D", tz="Europe/Berlin"))
    spans = pd.Series(1, pd.timedelta_range(0, periods=3, freq="2h"))
    for series in (hourly.resample("D").sum(), daily.tz_convert("Asia/Tokyo"), daily.shift(6, freq="h"), spans):
        assert_same(echo(series), series)
