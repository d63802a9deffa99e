"""The reports of failed attempts in a worker's polls."""

from swarm.protocol.poll import Failed
from swarm.wire import MAX_POLL_BYTES, MAX_REPORT_BYTES, encode
from swarm.wire.codec import check_storable, fit_report
from swarm.worker.leasing.reports import ReportQueue
from tests.swarm.worker.leasing.test_leasing import Harness, grant


def failure(number, report):
    return Failed(task=grant(number).task.id, fence=grant(number).fence, reason="executor_error", report=report)


def test_report_is_sent_with_the_failure():
    alice = Harness()
    alice.exchange(grants=(grant(1),))
    alice.machine.report(failure(1, "the traceback"), alice.now)
    alice.advance(1)
    request = alice.next_poll()
    assert len(request.failed) == 1
    assert b'"report":"the traceback"' in encode(request)


def test_large_reports_are_spread_over_polls():
    queue = ReportQueue()
    for number in range(1, 101):
        queue.add(failure(number, "\x1b" * MAX_REPORT_BYTES), 0.0)
    batch = [report.entry for report in queue.next_batch(0.0)]
    assert batch
    assert len(encode(batch)) < MAX_POLL_BYTES / 2


def test_any_text_can_be_reported():
    report = fit_report("a\0\udc80" + "é" * MAX_REPORT_BYTES)
    assert check_storable(report) is None
    assert report == "a??" + "é" * (MAX_REPORT_BYTES // 2 - 2)
