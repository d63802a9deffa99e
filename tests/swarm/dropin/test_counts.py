"""The counts in the last row and in the summary of ``swarm python``."""

import pytest

from swarm.dropin.lanes.counts import MapCount, count_progress


@pytest.mark.parametrize(
    ("keys", "finished", "submitted", "expected"),
    [
        pytest.param([MapCount(60, 10)], 110, 160, (10, 60), id="after other maps"),
        pytest.param([MapCount(60, 10)], 10, 160, (10, 60), id="before other maps"),
        pytest.param([MapCount(60, 10)], 10, 20, (50, 60), id="resumed"),
        pytest.param([MapCount(None, 10)], 10, 20, (10, None), id="being submitted"),
        pytest.param([MapCount(60, 10), None], 10, 61, (10, None), id="beside a lone call"),
        pytest.param([object()], 41, 47, (41, None), id="joblib"),
    ],
)
def test_only_complete_maps_have_a_total(keys, finished, submitted, expected):
    assert count_progress(keys, finished, submitted) == expected
