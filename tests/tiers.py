"""The rules that divide the tests between ``scripts/test`` and ``scripts/test --long``.

Each entry is a directory, a file or a test, written as for pytest's command line. A single test can also be marked with
``pytest.mark.long``. The tiers are selected with ``-m``, so a test that is named on the command line always runs.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from pathlib import Path
from typing import Final

_PROJECT: Final = Path(__file__).parents[1]
#: The directory with the ``database`` fixture.
_LEDGER_TESTS: Final = "tests/rendezvous"

#: Tests that get the ``long`` marker. So does the PostgreSQL variant of each test that uses the ``database`` fixture.
LONG: Final = (
    "tests/acceptance",
    "tests/openapi",
    # Crawls with real processes.
    "tests/conformance/test_archives.py",
    "tests/conformance/test_crawl_cases.py",
    "tests/conformance/test_generated_logins.py",
    "tests/conformance/test_generated_pagination.py",
    "tests/conformance/test_generated_verdicts.py",
    "tests/conformance/test_kinds.py",
    "tests/conformance/test_pagination.py",
    "tests/conformance/test_rendering.py",
    "tests/conformance/test_repair.py",
    "tests/conformance/test_siblings.py",
    "tests/conformance/test_steps.py",
    "tests/conformance/test_totals.py",
    "tests/conformance/test_verdicts.py",
    "tests/ports/test_packs.py",
    "tests/rendezvous/schedules/test_deliveries.py",
    "tests/swarm/cli/results/test_archive_files.py",
    "tests/swarm/crawler/outputs/test_outputs.py",
    "tests/upgrade/test_commands.py",
    "tests/upgrade/test_format_1.py",
    "tests/upgrade/test_formats.py",
    # Rendering in a browser.
    "tests/swarm/crawler/browser/test_actions.py",
    "tests/swarm/crawler/browser/test_loading.py",
    "tests/swarm/crawler/browser/test_safety.py",
    "tests/swarm/crawler/browser/test_settling.py",
    # Commands that start a process for each case.
    "tests/rendezvous/commands",
    "tests/rendezvous/test_root.py",
    "tests/swarm/cli/crawling/test_try.py",
    # The dashboard in a browser.
    "tests/rendezvous/dashboard/test_calls.py",
    "tests/rendezvous/dashboard/test_jobs.py",
    "tests/rendezvous/dashboard/test_network.py",
    "tests/rendezvous/dashboard/test_pages.py",
    "tests/rendezvous/dashboard/test_schedules.py",
    "tests/rendezvous/dashboard/test_workers.py",
    # Other tests that need several seconds of CPU time.
    "tests/project/test_in_venv.py::test_every_script_prints_its_help",
    "tests/rendezvous/chain/test_edges.py",
    "tests/rendezvous/chain/test_gas.py",
    "tests/rendezvous/chain/test_simulation.py",
    "tests/rendezvous/ledger/tasks/test_transition_table.py::test_random_operations_follow_the_transition_table",
    "tests/rendezvous/ledger/tasks/test_transition_table.py::test_random_operations_follow_the_transition_table_on_postgresql",
    "tests/simulation/test_faults.py",
    "tests/simulation/test_scenarios.py",
    "tests/simulation/test_long_calls.py::test_call_runs_again_only_after_it_has_moved",
    "tests/simulation/test_shares.py",
    "tests/swarm/crawler/extract/test_browser_selectors.py::test_generated_selectors_match_as_in_chromium",
    "tests/simulation/test_simulation.py::test_a_planted_bug_is_found_within_100_seeds",
)

#: Exceptions to those rules.
NOT_LONG: Final = (
    # The paid flow on Hardhat and Kubo.
    "tests/acceptance/test_demo.py::test_demo_prints_summary_and_cleans_up",
    "tests/acceptance/test_paid.py::test_completed_tasks_are_paid_and_failed_ones_refunded",
    "tests/acceptance/test_paid_crawl.py",
    # Pools and child processes.
    "tests/acceptance/test_child_processes.py",
    "tests/acceptance/test_pool.py",
    # A short end-to-end test of each main feature.
    "tests/acceptance/test_away.py::test_killed_worker_resubmits_results_accepted_after_backup",
    "tests/acceptance/test_closing.py",
    "tests/acceptance/test_crawl.py::test_another_machine_joins_with_printed_command",
    "tests/acceptance/test_crawl.py::test_interrupted_submit_with_output_resumes_the_same_job",
    "tests/acceptance/test_discovery.py::test_offer_is_relayed_by_an_ineligible_worker",
    "tests/acceptance/test_doctor.py::test_healthy_swarm_passes_for_every_role",
    "tests/acceptance/test_drop_ins.py::test_calls_see_the_program_as_after_a_fork",
    "tests/acceptance/test_files.py::test_a_pipeline_gives_the_same_files",
    "tests/acceptance/test_first_steps.py",
    "tests/acceptance/test_ipfs.py::test_no_result_is_lost_during_kubo_outage",
    "tests/acceptance/test_kills.py::test_tasks_complete_once_when_workers_are_killed",
    "tests/acceptance/test_local_sharing.py::test_job_continues_when_another_program_ends[a-9]",
    "tests/acceptance/test_lost_answer.py",
    "tests/acceptance/test_mcp.py::test_every_tool_works_over_stdio_with_the_local_swarm",
    "tests/acceptance/test_one_assignee.py",
    "tests/acceptance/test_own_lane.py::test_processes_are_those_of_the_standard_pools[fork]",
    "tests/acceptance/test_placement.py::test_the_root_may_stop_before_or_during_a_run",
    "tests/acceptance/test_resuming.py::test_an_input_that_the_program_has_overwritten_has_changed",
    "tests/acceptance/test_schedules.py",
    "tests/acceptance/test_scraping.py",
    "tests/acceptance/test_start_up.py",
    # PostgreSQL's dialect, locks and query plans.
    "tests/rendezvous/ledger/cluster",
    "tests/rendezvous/ledger/db",
)


def is_long(test_id: str, parameters: Mapping[str, object]) -> bool:
    """Return whether the rules put a test in the long tier."""
    if _is_listed(test_id, NOT_LONG):
        return False
    return _is_listed(test_id, LONG) or parameters.get("database") == "postgresql"


@functools.cache
def may_have_tests(file: str, *, long: bool) -> bool:
    """Return whether a tier must collect a file. Each process of pytest-xdist would otherwise import all of them."""
    if long:
        return _has_listed(file, (*LONG, _LEDGER_TESTS)) or "mark.long" in (_PROJECT / file).read_text()
    return _has_listed(file, NOT_LONG) or not _is_listed(file, LONG)


def _has_listed(file: str, entries: tuple[str, ...]) -> bool:
    return _is_listed(file, tuple(entry.partition("::")[0] for entry in entries))


def _is_listed(test_id: str, entries: tuple[str, ...]) -> bool:
    return any(test_id.startswith(entry) and test_id[len(entry) :][:1] in ("", "/", ":", "[") for entry in entries)
