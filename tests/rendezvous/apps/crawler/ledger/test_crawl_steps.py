"""Tests for the steps that workers report."""

from contextlib import closing

from msgspec.structs import replace

from harness.endless_site import EndlessSite
from harness.ledger import ALICE, World
from rendezvous.ledger.models.ops import Follow
from swarm.content.steps import Step


def test_worker_cannot_choose_the_origin_of_a_step(database):
    site = EndlessSite(hosts=1, pages=1)
    submission, poll = site.build_submission(), site.build_poll(ALICE, (), want=10)
    (start,) = submission.tasks
    spec = {**start.spec, "next": "a::attr(href)", "download": ["title"]}
    with closing(World(database)) as world:
        world.apply(replace(submission, tasks=(replace(start, spec=spec),)))
        (page,) = world.apply(poll).granted
        for number in (1, 2):
            url = f"https://{number}.elsewhere.test/"
            steps = (Step(role="next", url=url, origin=url), Step(role="file", url=f"{url}a.png", origin=url))
            world.apply(Follow(worker=ALICE, task=page.task.id, fence=page.fence, steps=steps))
            new = [grant for grant in world.apply(poll).granted if grant.task.urls[0].startswith(url)]
            granted = {grant.task.spec["step"]["role"]: grant for grant in new}
            assert [grant.task.spec["step"]["origin"] for grant in granted.values()] == [start.urls[0]] * 2
            page = granted["next"]
