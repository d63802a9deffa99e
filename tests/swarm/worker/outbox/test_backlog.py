"""Tests for the detection of a backlog of results."""

from swarm.worker.outbox.backlog import BACKLOG_BYTES, BacklogMeter


def test_one_site_at_the_default_rate_is_no_backlog() -> None:
    meter = BacklogMeter()
    assert not meter.record_batch([100_000] * 5, now=0)
    assert not any(meter.record_batch([100_000], now=second) for second in range(1, 90))


def test_backlog_lasts_while_results_come_quickly() -> None:
    meter = BacklogMeter()
    assert [meter.record_batch([10], now=step / 10) for step in range(100)] == [False] * 10 + [True] * 90
    assert not meter.record_batch([10], now=12)


def test_large_batch_is_a_backlog() -> None:
    assert BacklogMeter().record_batch([10] * 11, now=0)
    assert BacklogMeter().record_batch([BACKLOG_BYTES // 2] * 2, now=0)
