"""Calls' values keep the bytes that orjson gave them, which stored results and digests have."""

import math
import random
import struct

import msgspec
import orjson
import pytest

from swarm.content.call_json import dump_json
from swarm.content.call_values import to_json

#: The parts of strings that look like numbers, or like the end of a string.
PIECES = ['"', "\\", "1e16", "e", "7", ",", "]", "}", ":", "\0", "\1", "\n", "\x7f", "é", "\uffff", "\U0001f600"]


def draw_text(rng):
    return "".join(rng.choices(PIECES, k=rng.randrange(6)))


def draw_value(rng, depth=3):
    match rng.randrange(8 if depth else 5):
        case 0:
            (number,) = struct.unpack("d", rng.randbytes(8))
            return number if math.isfinite(number) else -0.0
        case 1:
            return float(f"{rng.randrange(-99, 100)}e{rng.randrange(-9, 24)}")
        case 2:
            return rng.choice([1, -1]) * rng.getrandbits(rng.randrange(64))
        case 3:
            return draw_text(rng)
        case 4:
            return rng.choice([None, True, False])
        case 5:
            return {draw_text(rng): draw_value(rng, depth - 1) for _ in range(rng.randrange(5))}
    return [draw_value(rng, depth - 1) for _ in range(rng.randrange(5))]


def test_documents_are_written_and_read_as_by_orjson():
    rng = random.Random(0)
    for _ in range(3000):
        document = draw_value(rng)
        data = orjson.dumps(document)
        assert dump_json(document) == data
        assert dump_json(document, sort_keys=True) == orjson.dumps(document, option=orjson.OPT_SORT_KEYS)
        assert repr(msgspec.json.decode(data)) == repr(orjson.loads(data))


@pytest.mark.parametrize("number", [2**53 - 1, 2**53, 2**63 - 1, 2**63, 2**64, 10**30])
@pytest.mark.parametrize("other", [0, 0.5, "a", None])
def test_a_wide_integer_has_the_same_form_in_a_long_list(number, other):
    for signed in (number, -number):
        form = signed if number < 2**63 else {"$int": str(signed)}
        assert to_json([other] * 20 + [signed], "the list") == [other] * 20 + [form]
