"""The parts of arguments that calls can share."""

import numpy as np
import pytest

from swarm.content.call_values import MAX_VALUE_BYTES, InputFile
from swarm.content.cid import raw_cid
from swarm.content.serialization.codec import Codec, Encoding
from swarm.errors import MalformedInput

ARRAY = np.arange(10_000)
CALLS = {
    "array": lambda item: ([item, ARRAY], {}),
    "text": lambda item: ([item], {"text": "é\ud800" * 20_000, "other": "x" * 20_000}),
    "within a tuple": lambda item: ([(item, ARRAY, list(range(20_000)))], {}),
    "many small values": lambda item: ([item, {number: [bytes(20)] for number in range(2_000)}, item], {}),
    "many large values": lambda item: ([[ARRAY + number for number in range(40)], item], {}),
}


@pytest.mark.parametrize("name", CALLS)
def test_calls_with_a_common_value_have_the_same_parts(name, tmp_path):
    def upload(content):
        cid = raw_cid(bytes(content))
        (tmp_path / cid).write_bytes(content)
        return InputFile(cid, len(content), "part")

    inputs = set()
    for item in (1, b"longer", ["a", {2}]):
        call = CALLS[name](item)
        rest = Codec().encode_arguments("f", *call, Encoding.JSON_IF_SMALL).extract_parts(upload)
        assert len(rest.data) < 2_000
        np.testing.assert_equal(Codec().decode_arguments(rest.data, lambda file: tmp_path / file.cid), call)
        inputs.add(rest.inputs)
    assert len(inputs) == 1


@pytest.mark.parametrize(("size_bytes", "message"), [(1, "does not list"), (MAX_VALUE_BYTES + 1, "too large")])
def test_invalid_part_is_rejected(size_bytes, message):
    encoded = Codec().encode_arguments("f", [ARRAY], {}, Encoding.JSON_IF_SMALL)
    rest = encoded.extract_parts(lambda _: InputFile(raw_cid(b""), size_bytes, "part"))
    with pytest.raises(MalformedInput, match=message):
        Codec().decode_arguments(rest.data, {}.__getitem__)
