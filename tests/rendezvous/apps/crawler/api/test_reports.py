"""The root's cached report on a job."""

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.apps.crawler.services import CrawlerServices
from swarm.ipfs.cid import raw_cid
from tests.rendezvous.dashboard.test_stored_rows import complete_task


async def submit(stage):
    response = await stage.operator.post("/v1/tasks", {"tasks": [{"kind": "noop", "urls": ["http://tea.example/"]}]})
    return response.data["job"]


async def read_codes(stage, job):
    view = await stage.server.ledger.read(lambda reader: reader.job(job))
    reports = stage.server.apps.get(CrawlerServices).reports
    return [finding.code for finding in (await reports.get(view, wait_s=TEST_TIMEOUT_S)).findings]


async def test_a_retried_task_that_fails_for_another_reason_changes_the_report(tmp_path):
    async with running_api(tmp_path) as stage:
        worker = await stage.worker("bob")
        job = await submit(stage)
        for reason in ("http_4xx", "too_large"):
            (grant,) = (await worker.poll(want=1))["grants"]
            await worker.poll(failed=[{"task": grant["task"]["id"], "fence": grant["fence"], "reason": reason}])

            assert await read_codes(stage, job) == [reason]
            await stage.operator.post(f"/v1/jobs/{job}/replay")


async def test_a_job_is_unchecked_only_while_its_results_cannot_be_read(tmp_path):
    records = b'{"name": "Tea"}\n'

    async def fail(cids):
        raise OSError("too many open files")

    async with running_api(tmp_path) as stage:
        job = await submit(stage)
        await complete_task(stage, await stage.worker("bob"), {"name": "Tea"}, is_lost=True)
        stage.server.store.recover = fail
        assert await read_codes(stage, job) == ["unchecked"]

        await stage.server.store.put(raw_cid(records), records)
        assert await read_codes(stage, job) == []
