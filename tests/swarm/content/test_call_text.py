"""Calls as text."""

import base64
import datetime
import sys
from pathlib import Path

import numpy as np
import pytest

from swarm.content.call_text import MAX_CALL_CHARS, format_call, summarize_arguments
from swarm.content.call_values import InputFile
from swarm.content.serialization.codec import Codec, Encoding
from swarm.content.serialization.layout import ARGUMENTS_TAG, RecordWriter
from swarm.ipfs.cid import raw_cid

FILE = InputFile(raw_cid(b"x"), 1, "data.csv")


def build_spec(arguments, **fields):
    return {"function": "lab.models.fit", "number": 0, "arguments": arguments, **fields}


def format_encoded(*args, **kwargs):
    encoded = Codec().encode_arguments("fit", args, kwargs, Encoding.JSON_IF_POSSIBLE)
    if encoded.is_binary:
        return format_call(build_spec(base64.b64encode(encoded.data).decode(), is_base64=True))
    return format_call(build_spec(encoded.data.decode()))


@pytest.mark.parametrize(
    ("args", "kwargs", "expected"),
    [
        ((), {}, "fit()"),
        ((3,), {"k": 2}, "fit(3, k=2)"),
        (("a", None, True, 0.5, [1, {"b": 2}]), {}, "fit('a', None, True, 0.5, [1, {'b': 2}])"),
        (((1,), {2}, set(), {3: (4, 5)}), {"k": 2}, "fit((1,), {2}, set(), {3: (4, 5)}, k=2)"),
        ((list(range(1000)), b"x" * 2000), {}, "fit(<list of 1,000>, <2 kB>)"),
        (("x" * 100,), {}, f"fit('{'x' * 39}…')"),
        ((10**5000,), {}, "fit(<int of 16,610 bits>)"),
        ((FILE,), {}, "fit(<file data.csv>)"),
        ((FILE, (1, 2)), {}, "fit(<file data.csv>, (1, 2))"),
        ((np.zeros((3, 4)),), {"day": datetime.date(2026, 3, 1)}, "fit(<array (3, 4)>, day=<date 2026-03-01>)"),
        ((), {"\x1b[2J\n": "\x1b\u202e"}, r"fit(\u001b[2J\n='\x1b\u202e')"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_arguments_are_shown_or_summarised(args, kwargs, expected):
    assert format_encoded(*args, **kwargs) == expected


def test_long_call_is_cut():
    text = format_encoded(*range(1000))
    assert len(text) == MAX_CALL_CHARS
    assert text.startswith("fit(0, 1, 2, ")
    assert text.endswith("…)")


def test_large_arguments_are_not_read():
    assert format_call(build_spec({"cid": raw_cid(b"x"), "size_bytes": 5_000_000})) == "fit(<5 MB of arguments>)"
    assert format_call(build_spec("[" * 100_000)) == "fit(<100 kB of arguments>)"


def test_class_is_named_without_importing_it():
    writer = RecordWriter()
    writer.add("instance", ["this.Zen", "", None])
    writer.add("list", [])
    writer.add(ARGUMENTS_TAG, [None, None], [0, 1])
    assert format_call(build_spec(base64.b64encode(writer.finish()).decode(), is_base64=True)) == "fit(<Zen>)"
    assert "this" not in sys.modules


@pytest.mark.parametrize(
    "arguments", ["", "{}", "[[1]]", "[" * 5000 + "]" * 5000, '[[{"$int":1}],{}]', "wQE=", "é"], ids=len
)
@pytest.mark.parametrize("is_base64", [False, True])
def test_invalid_arguments_are_reported(arguments, is_base64):
    assert format_call(build_spec(arguments, is_base64=is_base64)) == "fit(<invalid arguments>)"


def test_other_spec_is_not_a_call():
    assert format_call({"function": 3}) is None


def test_a_path_is_shown_by_its_end():
    assert summarize_arguments([Path("data/1.csv")], {}) == "('data/1.csv')"
    assert summarize_arguments([Path("long" * 50, "2.csv")], {}).endswith("long/2.csv')")
