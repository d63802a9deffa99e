"""A finished job and its results, for tests that need no swarm."""

from swarm.client.results import Result
from swarm.content.manifest import Manifest, UrlOutcome
from swarm.model import Status
from swarm.wire import JobView

JOB = JobView(id="JOB", owner="alice", created_at=0.0, total=1, counts={"completed": 1}, done=True)


def build_result(url="https://shop.example/", *, page=None, **fields):
    manifest = Manifest(task=url, worker="worker", kind="scrape", outcomes=(page or UrlOutcome(url, record_count=1),))
    return Result(task=url, urls=(url,), status=Status.COMPLETED, cid="cid", manifest=manifest, **fields)
