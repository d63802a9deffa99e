"""Tests of the polling intervals, on a simulated clock."""

from __future__ import annotations

from types import SimpleNamespace

from swarm.client.connection import PAGE_SIZE
from swarm.client.job_polling import MAX_REPEATS_PER_POLL, MIN_INTERVAL_S, poll_finished_tasks, poll_job


def test_steady_job_is_polled_rarely_until_it_is_about_to_finish():
    waits = []

    def get_job():
        completed = min(6_030, int(sum(waits) * 100))
        return SimpleNamespace(total=6_030, counts={"completed": completed}, done=completed == 6_030)

    assert len(list(poll_job(get_job, waits.append))) < 75
    assert sum(waits) <= 60.3 + MIN_INTERVAL_S


def test_a_job_with_a_slow_task_on_every_page_is_not_listed_again_at_every_poll():
    pages, polls = 4 * MAX_REPEATS_PER_POLL // PAGE_SIZE, 6
    waits, requests = [], []

    def get_job():
        return SimpleNamespace(total=0, counts={}, done=len(waits) == polls, awaits_repair=False, warnings=())

    def get_page(cursor):
        requests.append(page := int(cursor or 0))
        numbers = range(0 if get_job().done else 1, PAGE_SIZE)
        views = [SimpleNamespace(task=f"{page}.{number}", status="completed") for number in numbers]
        return views, str(page + 1) if page + 1 < pages else None

    tasks = [view.task for views in poll_finished_tasks(get_job, get_page, waits.append) for view in views]

    assert len(tasks) == len(set(tasks)) == pages * PAGE_SIZE
    assert requests.count(0) == 4  # the first two polls, the fourth after them, and the last


def test_cancelled_task_appears_again_if_it_completes():
    statuses = ["cancelled", "cancelled", "completed", "completed"]

    def get_job():
        return SimpleNamespace(total=1, counts={}, done=len(statuses) == 1, awaits_repair=False, warnings=())

    def get_page(cursor):
        return [SimpleNamespace(task="funded", status=statuses.pop(0))], None

    batches = poll_finished_tasks(get_job, get_page, lambda seconds: None)

    assert [view.status for views in batches for view in views] == ["cancelled", "completed"]
