"""End-to-end checks that each recorded response yields what a browser would show.

One root and one worker run all cases as a single job. See CONTRIBUTING.md for how to add a case.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, WaitTimeout
from swarm.client import Client, Result
from tests.conformance.cases import Case, read_cases
from tests.conformance.raw_site import open_hosts

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("conformance")]

CASES = read_cases()


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mapping[str, Result | str]]:
    """The result of each case by name, or the timeout message if it did not finish."""
    robots = {case.name: case.robots for case in CASES}
    with open_hosts(robots) as origins, Scene(tmp_path_factory.mktemp("conformance")) as scene:
        limits = ("--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
        root = scene.root("--p2p", "off", "--allow-private", "on", *limits)
        options = ("--p2p", "off", "--allow-private", "on", "--slots", "16")
        worker = scene.worker(root, *options, name="alice")
        with Client(root.url, root.operator_key) as client:
            job = client.submit([case.task(origins[case.name]) for case in CASES]).job
            timeout_error = ""
            try:
                root.api.wait_done(job, guard=[worker.process])
            except WaitTimeout as exc:
                timeout_error = str(exc)
            yield dict.fromkeys(robots, timeout_error) | {result.meta["case"]: result for result in client.results(job)}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_recorded_response_yields_expected_rows(case: Case, results: Mapping[str, Result | str]) -> None:
    result = results[case.name]
    assert isinstance(result, Result), result
    assert result.problem is None
    assert result.reason == case.reason, result.detail
    assert list(result.records) == (case.rows or [])
