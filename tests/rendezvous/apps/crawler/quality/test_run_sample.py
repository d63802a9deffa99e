"""Tests of how failed tasks are described to the bad-run checks."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from rendezvous.apps.crawler.ledger.run_reader import FinishedTask
from rendezvous.apps.crawler.policy.runs import Run, check_access
from rendezvous.apps.crawler.quality.run_sample import load_run
from swarm.wire import REQUEST_DIGEST_KEY


@pytest.mark.parametrize("problem", ["returned HTTP 403", "returned HTTP 404", "showed the form again"])
async def test_failed_login_makes_a_bad_run_whatever_the_forms_status(problem):
    spec = {REQUEST_DIGEST_KEY: "digest"}
    detail = f"cannot log in at https://shop.example/login: the site {problem}"
    task = FinishedTask(url="https://shop.example/orders", spec=spec, result=None, reason="login_failed", detail=detail)

    async def read(_query):
        return [task]

    job = SimpleNamespace(n=1, rules=None, completed=0, failed=1)
    run = await load_run(job, ledger=SimpleNamespace(read=read), store=None)

    assert not run.pages[0].is_removed
    assert "the site did not complete the login" in check_access(run, Run()).message
