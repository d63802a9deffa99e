"""What a browser shows, a requester gets: each case is one page, asked for by a real worker of a real root.

One root and one worker serve all cases, which are submitted together. CONTRIBUTING.md says how to add one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pytest

from swarm.client import Client, Result
from tests.acceptance.harness import Scene, WaitTimeout
from tests.conformance.cases import Case, read_cases
from tests.conformance.raw_site import open_hosts
from tests.patience import TEST_TIMEOUT_S

pytestmark = [pytest.mark.acceptance, pytest.mark.xdist_group("conformance")]

CASES = read_cases()


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mapping[str, Result | str]]:
    """What became of each case by its name; of one that hasn't ended in time, why."""
    robots = {case.name: case.robots for case in CASES}
    with open_hosts(robots) as origins, Scene(tmp_path_factory.mktemp("conformance")) as scene:
        limits = ("--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
        root = scene.root("--p2p", "off", "--allow-private", "on", *limits)
        how = ("--p2p", "off", "--allow-private", "on", "--slots", "16")
        worker = scene.worker(root, *how, name="alice")
        with Client(root.url, root.operator_key) as client:
            job = client.submit([case.task(origins[case.name]) for case in CASES]).job
            late = ""
            try:
                root.api.wait_done(job, guard=[worker.process])
            except WaitTimeout as fault:
                late = str(fault)
            yield dict.fromkeys(robots, late) | {result.meta["case"]: result for result in client.results(job)}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_the_page_gives_what_a_browser_would_show(case: Case, results: Mapping[str, Result | str]) -> None:
    result = results[case.name]
    assert isinstance(result, Result), result
    assert result.problem is None
    assert result.reason == case.reason, result.detail
    assert list(result.records) == (case.rows or [])
