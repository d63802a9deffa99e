import random
from itertools import islice

from swarm.system.net.backoff import backoff, backoff_delay


def test_delays_double_up_to_the_maximum():
    assert list(islice(backoff(1, 5), 5)) == [1, 2, 4, 5, 5]


def test_many_retries_do_not_overflow():
    assert backoff_delay(1, 5, retries=10_000) == 5


def test_jitter_shortens_delays_by_up_to_half():
    delays = set(islice(backoff(4, 4, jitter=random.Random(1)), 50))
    assert len(delays) == 50
    assert all(2 <= delay <= 4 for delay in delays)
