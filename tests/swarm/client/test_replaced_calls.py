"""Only a function call's result is replaced by that of a later task."""

from types import SimpleNamespace

import pytest

from swarm.client.replaced_calls import ReplacedCalls
from swarm.content.calls import CODE_KIND
from swarm.wire import ResultView


@pytest.mark.parametrize(("kind", "reason"), [(CODE_KIND, "replaced"), ("transcribe", None)])
def test_earlier_result_with_the_same_number_is_kept_unless_it_is_a_calls(kind, reason):
    views = [
        ResultView(task=f"t{position}", urls=(), status="completed", result="cid", meta={"call": 7}, position=position)
        for position in (1, 2)
    ]
    calls = ReplacedCalls(lambda: views, lambda: [SimpleNamespace(kind=kind, urls=())])

    assert [calls.mark(view).reason for view in views] == [reason, None]
