"""The parts of arguments that calls can share."""

import numpy as np
import pytest

from swarm.content.serialization.codec import Codec, Encoding

ARRAY = np.arange(10_000)
CALLS = {
    "array": lambda item: ([item, ARRAY], {}),
    "text": lambda item: ([item], {"text": "é\ud800" * 20_000, "other": "x" * 20_000}),
    "within a tuple": lambda item: ([(item, ARRAY, list(range(20_000)))], {}),
    "many small values": lambda item: ([item, {number: [bytes(20)] for number in range(2_000)}, item], {}),
    "many large values": lambda item: ([[ARRAY + number for number in range(40)], item], {}),
}


@pytest.mark.parametrize("name", CALLS)
def test_calls_with_a_common_value_have_the_same_parts(name):
    found = set()
    for item in (1, b"longer", ["a", {2}]):
        encoded = Codec().encode_arguments("f", *CALLS[name](item), Encoding.JSON_IF_SMALL)
        parts = tuple(encoded.data[start:end] for start, end in encoded.parts)
        assert len(encoded.data) - sum(map(len, parts)) < 2_000
        found.add(parts)
    assert len(found) == 1
