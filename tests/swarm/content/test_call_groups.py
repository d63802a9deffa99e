"""The results of groups, as a broken worker may send them."""

import pytest

from swarm.content.call_groups import GroupResult, Span, decode_group, encode_group
from swarm.content.calls import MAX_GROUP_SIZE
from swarm.errors import MalformedInput

RECORD = b'{"result":1}\n'


def test_only_the_record_of_a_group_is_decoded():
    result = GroupResult([Span([RECORD, RECORD])], "text")
    assert decode_group(encode_group(result)) == result
    assert decode_group(RECORD) is None


@pytest.mark.parametrize(
    "spans",
    [
        [{"undone": ["directory"]}, Span([RECORD])],
        [{"records": [RECORD], "failure": {"reason": "crashed", "detail": ""}}],
        [Span([RECORD] * MAX_GROUP_SIZE), Span([RECORD])],
    ],
    ids=["no call", "two outcomes", "too many calls"],
)
def test_result_that_would_shift_calls_or_exhaust_memory_is_rejected(spans):
    with pytest.raises(MalformedInput):
        decode_group(encode_group(GroupResult(spans)))
