"""The rules that divide the tests between ``scripts/test``, and its ``--long`` and ``--exhaustive`` runs.

Each entry is a directory, a file or a test, written as for pytest's command line. A single test can also be marked with
``pytest.mark.long``. The tiers are selected with ``-m``, so a test that is named on the command line always runs.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

_PROJECT: Final = Path(__file__).parents[1]
#: The directory with the ``database`` fixture.
_LEDGER_TESTS: Final = "tests/rendezvous"

#: Tests that get the ``long`` marker.
LONG: Final = (
    "tests/acceptance",
    "tests/openapi",
    "tests/simulation",
    # Crawls with real processes.
    "tests/conformance/test_archives.py",
    "tests/conformance/test_crawl_cases.py",
    "tests/conformance/test_generated_logins.py",
    "tests/conformance/test_generated_pagination.py",
    "tests/conformance/test_generated_verdicts.py",
    "tests/conformance/test_kinds.py",
    "tests/conformance/test_merged_changes.py",
    "tests/conformance/test_pagination.py",
    "tests/conformance/test_rendering.py",
    "tests/conformance/test_repair.py",
    "tests/conformance/test_row_links.py",
    "tests/conformance/test_siblings.py",
    "tests/conformance/test_site_versions.py",
    "tests/conformance/test_steps.py",
    "tests/conformance/test_totals.py",
    "tests/conformance/test_verdicts.py",
    "tests/ports/test_packs.py",
    "tests/rendezvous/schedules/test_deliveries.py",
    "tests/swarm/cli/results/test_archive_files.py",
    "tests/swarm/crawler/outputs/test_outputs.py",
    "tests/upgrade/test_baseline.py",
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
    # Suites that start a parser, a server or a program for each case. NOT_LONG has their main cases.
    "tests/conformance/test_auto.py",
    "tests/conformance/test_items.py",
    "tests/rendezvous/api/families/test_spot_checks.py",
    "tests/rendezvous/test_call_screens.py",
    "tests/swarm/crawler/by_example",
    "tests/swarm/crawler/parsing/test_parser_process.py",
    "tests/swarm/crawler/parsing/test_subprocess_startup.py",
    "tests/swarm/functions/test_watch.py",
    "tests/swarm/peer/test_kubo.py",
    # Fuzzing.
    "tests/ports/test_queues_alike.py",
    "tests/rendezvous/api/test_parts.py::test_arbitrary_text_is_not_a_valid_challenge",
    "tests/rendezvous/api/test_parts.py::test_fast_scan_agrees_with_check_storable",
    "tests/rendezvous/api/worker/test_ipfs_rpc.py::test_fuzzed_multipart_body_never_causes_server_error",
    "tests/swarm/content/serialization/test_decoder.py::test_damaged_records_raise_only_malformed_input",
    "tests/swarm/dropin/test_results.py::test_damaged_results_raise_only_malformed_input",
    "tests/swarm/peer/test_fuzz.py",
    "tests/swarm/storage/test_blocks.py::test_kill_at_each_step_of_writing_and_compaction_loses_nothing",
    "tests/swarm/worker/leasing/test_leasing_machine.py",
    # Large inputs.
    "tests/rendezvous/api/test_load.py",
    "tests/rendezvous/api/worker/test_ipfs_rpc.py::test_maximum_size_upload_uses_little_memory",
    "tests/rendezvous/ledger/crawler/test_crawl.py::test_a_calendar_ends_although_every_page_differs",
    "tests/rendezvous/ledger/crawler/test_crawl.py::test_filter_combinations_are_bounded",
    "tests/rendezvous/ledger/db/test_plans.py::test_no_statement_of_a_crawl_scans_a_table_that_grows",
    "tests/swarm/api/test_memory.py",
    "tests/swarm/cli/results/test_results_tables.py::test_many_rows_for_one_url_are_rejected_quickly",
    "tests/swarm/content/serialization/test_decoder.py::test_keys_with_colliding_hashes_are_rejected",
    "tests/swarm/crawler/inputs/test_list_formats.py::test_a_small_workbook_cannot_expand_without_limit",
    "tests/swarm/crawler/reports/test_builder.py::test_memory_does_not_grow_with_the_job",
    "tests/swarm/dropin/files/test_returned.py::test_a_million_files_are_refused",
    "tests/swarm/web/test_fetcher.py::test_a_gzip_bomb_is_stopped_while_it_inflates",
    # Failures of databases and outputs.
    "tests/rendezvous/api/test_money_reports.py",
    "tests/rendezvous/ledger/cluster/test_cluster.py::test_committed_work_survives_database_crash",
    "tests/rendezvous/ledger/db/test_silence.py",
    "tests/rendezvous/ledger/db/test_standby.py",
    "tests/swarm/crawler/outputs/test_incomplete.py",
    # Other tests that need several seconds of CPU time.
    "tests/project/test_boundaries.py::test_imports_across_the_crawler_boundary_break_a_contract",
    "tests/project/test_in_venv.py::test_every_script_prints_its_help",
    "tests/project/test_in_venv.py::test_restarted_script_runs",
    "tests/rendezvous/api/operator/test_trust.py::test_later_tasks_and_replays_keep_the_restriction",
    "tests/rendezvous/chain/test_edges.py",
    "tests/rendezvous/chain/test_gas.py",
    "tests/rendezvous/chain/test_simulation.py",
    "tests/rendezvous/crawler/test_preview.py",
    "tests/rendezvous/dashboard/test_start.py::test_examples_become_selectors",
    "tests/rendezvous/ledger/tasks/test_transition_table.py::test_random_operations_follow_the_transition_table",
    "tests/rendezvous/ledger/tasks/test_transition_table.py::test_random_operations_follow_the_transition_table_on_postgresql",
    "tests/rendezvous/recovery/test_backup.py::test_restore_works_from_read_only_disk",
    "tests/rendezvous/test_unpaid_root.py",
    "tests/swarm/crawler/extract/test_browser_selectors.py::test_generated_selectors_match_as_in_chromium",
    "tests/swarm/dropin/test_state.py::test_options_of_libraries_are_sent_once_and_a_disk_cache_stays_here",
    "tests/swarm/peer/patches/test_host.py::test_frozen_peer_is_disconnected",
    "tests/swarm/peer/patches/test_host.py::test_libp2p_logs_propagate_instead_of_going_to_stderr",
    "tests/swarm/process/test_logs.py::test_existing_logging_configuration_is_preserved",
    "tests/swarm/process/test_logs.py::test_later_structlog_configuration_replaces_fallback",
    "tests/swarm/worker/test_extension.py::test_a_later_package_extends_the_requesters_environment",
    "tests/upgrade/test_moved.py::test_every_old_module_imports_from_its_old_package",
    "tests/upgrade/test_stored_code.py",
)

#: Exceptions to that list.
NOT_LONG: Final = (
    # The paid flow on Hardhat and Kubo.
    "tests/acceptance/test_demo.py::test_demo_prints_summary_and_cleans_up",
    "tests/acceptance/test_paid.py::test_completed_tasks_are_paid_and_failed_ones_refunded",
    "tests/acceptance/test_paid_crawl.py",
    # Pools and child processes.
    "tests/acceptance/test_child_processes.py",
    "tests/acceptance/test_pool.py",
    # A short end-to-end test of each main feature, and of each one in the README.
    "tests/acceptance/test_away.py::test_killed_worker_resubmits_results_accepted_after_backup",
    "tests/acceptance/test_closing.py",
    "tests/acceptance/test_crawl.py::test_another_machine_joins_with_printed_command",
    "tests/acceptance/test_crawl.py::test_interrupted_submit_with_output_resumes_the_same_job",
    "tests/acceptance/test_discovery.py::test_offer_is_relayed_by_an_ineligible_worker",
    "tests/acceptance/test_doctor.py::test_healthy_swarm_passes_for_every_role",
    "tests/acceptance/test_drop_ins.py::test_calls_see_the_program_as_after_a_fork",
    "tests/acceptance/test_files.py::test_a_pipeline_gives_the_same_files",
    "tests/acceptance/test_first_steps.py",
    "tests/acceptance/test_hosts.py::test_a_file_that_the_script_never_closes_is_complete",
    "tests/acceptance/test_hosts.py::test_calls_run_in_place_and_repeat_only_if_their_input_has_changed",
    "tests/acceptance/test_hosts.py::test_without_other_options_both_lanes_finish_calls_and_secrets_stay_here",
    "tests/acceptance/test_ipfs.py::test_no_result_is_lost_during_kubo_outage",
    "tests/acceptance/test_kills.py::test_tasks_complete_once_when_workers_are_killed",
    "tests/acceptance/test_life_cycle.py::test_ctrl_c_lets_calls_finish_and_clean_up",
    "tests/acceptance/test_local_sharing.py::test_job_continues_when_another_program_ends[a-9]",
    "tests/acceptance/test_lost_answer.py",
    "tests/acceptance/test_mcp.py::test_every_tool_works_over_stdio_with_the_local_swarm",
    "tests/acceptance/test_one_assignee.py",
    "tests/acceptance/test_own_lane.py::test_processes_are_those_of_the_standard_pools[fork]",
    "tests/acceptance/test_placement.py::test_the_root_may_stop_before_or_during_a_run",
    "tests/acceptance/test_resuming.py::test_an_input_that_the_program_has_overwritten_has_changed",
    "tests/acceptance/test_runspider.py::test_spider_yields_the_same_items_as_plain_scrapy_and_leaks_no_secret",
    "tests/acceptance/test_schedules.py",
    "tests/acceptance/test_scraping.py",
    "tests/acceptance/test_start_up.py",
    "tests/conformance/test_rendering.py::test_identical_shells_give_different_rows_and_stored_pages_need_no_browser",
    "tests/conformance/test_rendering.py::test_purpose_applies_to_what_scripts_load",
    "tests/rendezvous/dashboard/test_pages.py::test_overview_updates_without_reload",
    # The main cases of long suites.
    "tests/conformance/test_auto.py::test_products_pass_spot_checks_and_stored_pages_can_be_read_as_tables",
    "tests/conformance/test_items.py::test_every_output_has_each_item_once",
    "tests/rendezvous/api/families/test_spot_checks.py::test_fabricated_row_is_rejected_and_task_is_reassigned",
    "tests/rendezvous/api/families/test_spot_checks.py::test_third_worker_breaks_tie",
    "tests/rendezvous/test_call_screens.py::test_worker_can_be_revoked_by_name",
    "tests/simulation/test_offers.py",
    "tests/simulation/test_simulation.py::test_every_task_finishes_exactly_once",
    "tests/swarm/crawler/by_example/test_examples.py::test_a_resumed_crawl_keeps_its_selectors",
    "tests/swarm/crawler/by_example/test_kinds.py::test_every_product_and_no_other_page_gives_a_row",
    "tests/swarm/crawler/parsing/test_parser_process.py::test_one_process_serves_many_pages",
    "tests/swarm/crawler/parsing/test_parser_process.py::test_slow_page_times_out",
    "tests/swarm/functions/test_watch.py::test_memory_limit_fails_only_the_largest_call",
    "tests/swarm/peer/test_kubo.py::test_kubo_fetches_result_directly_from_worker",
    "tests/swarm/peer/test_kubo.py::test_peers_discover_each_other_through_kubo",
)

#: Parametrised tests whose variants are exhaustive or slow. Only the first variant of each is in the default tier.
SAMPLED: Final = (
    "tests/ports/test_kubo_cids.py",
    "tests/project/test_in_venv.py",
    "tests/rendezvous/api/dispatch/test_call_checks.py",
    "tests/rendezvous/api/requester/test_allowance_routes.py",
    "tests/rendezvous/crawler/quality/test_baselines.py",
    "tests/rendezvous/ledger/cluster",
    "tests/rendezvous/ledger/tasks/test_host_queues.py::test_claim_cost_is_independent_of_backlog_size",
    "tests/rendezvous/policy/crawler/test_fields.py::test_broken_selector_is_detected_within_100_pages",
    "tests/rendezvous/policy/crawler/test_fields.py::test_unchanged_sites_raise_no_warning",
    "tests/swarm/cli/results/test_results_tables.py::test_full_disk_on_stdout_is_one_line_error",
    "tests/swarm/code/test_dependencies.py",
    "tests/swarm/code/test_packing.py::test_ignored_files_are_those_that_git_ignores",
    "tests/swarm/code/test_platforms.py",
    "tests/swarm/crawler/access/test_login.py::test_generated_logins_never_pass_for_what_they_are_not",
    "tests/swarm/crawler/by_example",
    "tests/swarm/crawler/extract/test_main_content.py::test_only_navigation_and_unreachable_elements_are_removed",
    "tests/swarm/dropin/files/test_no_loss.py",
    "tests/swarm/dropin/hosts/test_host_supplies.py",
    "tests/swarm/dropin/resuming/test_witness.py",
    "tests/swarm/dropin/test_commands.py",
    "tests/swarm/dropin/test_gaps.py",
    "tests/swarm/dropin/test_launch.py",
    "tests/swarm/dropin/test_other_pools.py",
    "tests/swarm/formatting/test_terminal.py",
    "tests/swarm/formatting/test_uncaught.py",
    "tests/swarm/functions/test_children.py::test_unusable_module_is_an_error",
    "tests/swarm/protocol/test_nesting.py",
    "tests/swarm/web/test_inflate.py",
    "tests/swarm/worker/test_dishonest_root.py",
)

#: Tests of PostgreSQL's dialect and locks. Elsewhere, that variant of the ``database`` fixture is long.
ON_POSTGRESQL: Final = ("tests/rendezvous/ledger/cluster", "tests/rendezvous/ledger/db")

#: Slow tests that CI leaves to ``--exhaustive``, each with the test that checks the same rule in CI.
COVERED_BY: Final = (
    (
        "tests/acceptance/test_away.py::test_pages_in_progress_during_outage_are_fetched_once",
        "tests/simulation/test_root_outage.py::test_results_survive_root_outage_without_refetching",
    ),
    (
        "tests/acceptance/test_channels.py::test_operator_can_pay_out_workers_without_ether",
        "tests/rendezvous/chain/test_channel_pay.py::test_all_workers_are_paid_in_one_transaction",
    ),
    (
        "tests/acceptance/test_full_root.py::test_result_that_waits_for_room_blocks_no_other_job_and_is_paid_once",
        "tests/swarm/worker/test_work.py::test_a_batch_that_waits_for_a_reservation_blocks_no_other_job",
    ),
    (
        "tests/acceptance/test_generated_programs.py::test_programs_that_resume_or_use_a_worker_equal_python",
        "tests/acceptance/test_placement.py::test_output_and_files_are_those_of_python_whatever_happens",
    ),
    (
        "tests/acceptance/test_ipfs.py::test_inline_manifests_are_copied_to_kubo_despite_outage_and_restart",
        "tests/rendezvous/store/test_copies.py::test_store_outage_does_not_block_polls_and_is_caught_up",
    ),
    (
        "tests/acceptance/test_kills.py::test_poison_task_fails_after_killing_three_workers",
        "tests/rendezvous/ledger/tasks/test_tasks.py::test_three_lost_workers_make_a_dead_letter_that_names_them",
    ),
    (
        "tests/acceptance/test_kills.py::test_tasks_complete_once_when_root_is_killed_at_random",
        "tests/acceptance/test_paid.py::test_each_task_is_paid_once_despite_root_kills",
    ),
    (
        "tests/acceptance/test_lab.py::test_broken_worker_is_blamed_and_bad_inputs_are_not",
        "tests/simulation/test_faults.py::test_broken_worker_is_blamed_and_returns_once_repaired",
    ),
    (
        "tests/acceptance/test_operator.py::test_assign_mode_balances_load",
        "tests/rendezvous/api/dispatch/test_assign.py::test_tasks_are_assigned_in_proportion_to_slots",
    ),
    (
        "tests/acceptance/test_operator_two_roots.py::test_operator_actions_apply_to_both_roots",
        "tests/rendezvous/ledger/cluster/test_races.py::test_operator_action_applies_to_all_later_polls_on_every_root",
    ),
    (
        "tests/acceptance/test_paid_functions.py::test_map_is_paid_once_despite_kills",
        "tests/acceptance/test_channels.py::test_each_task_is_paid_once_despite_root_crashes",
    ),
    (
        "tests/acceptance/test_recovery.py::test_rendered_pages_without_a_voucher_are_paid_to_the_worker_that_fetched_them",
        "tests/rendezvous/ledger/test_recovery.py::test_promised_rewards_are_paid_once_and_their_results_are_delivered_for_free",
    ),
    (
        "tests/acceptance/test_resuming.py::test_no_change_to_the_files_leaves_a_stale_result",
        "tests/acceptance/test_resuming.py::test_only_the_calls_that_have_read_a_changed_file_run_again",
    ),
    (
        "tests/acceptance/test_rollback.py::test_vanished_job_is_reported_when_its_worker_returns_although_the_ledger_has_advanced",
        "tests/rendezvous/ledger/test_rollback.py::test_lost_mark_starts_one_recovery_however_far_the_ledger_has_advanced",
    ),
    (
        "tests/acceptance/test_sites_wishes.py::test_huge_retry_after_pauses_only_that_worker_for_an_hour",
        "tests/rendezvous/ledger/tasks/test_quarantine.py::test_huge_retry_after_delays_only_the_reporter",
    ),
    (
        "tests/simulation/test_scenarios.py::test_bulk_backlog_does_not_delay_interactive_tier",
        "tests/rendezvous/policy/test_order.py::test_occasional_tier_is_served_immediately",
    ),
    (
        "tests/simulation/test_scenarios.py::test_liar_does_not_slow_honest_workers",
        "tests/rendezvous/ledger/tasks/test_quarantine.py::test_block_report_affects_only_that_worker_and_host",
    ),
)

#: Long tests that CI leaves to ``--exhaustive``, because they repeat another test's rule or check a development tool.
EXHAUSTIVE: Final = (
    *(slow for slow, _ in COVERED_BY),
    "tests/acceptance/test_bench.py",
    "tests/acceptance/test_leftovers.py::test_killed_run_leaves_no_processes",
    "tests/acceptance/test_new_option.py",
    "tests/project/test_in_venv.py::test_every_script_prints_its_help",
    "tests/simulation/test_simulation.py::test_a_planted_bug_is_found_within_100_seeds",
    "tests/simulation/test_simulation.py::test_explicit_size_is_respected",
    # The default tier has the first variant, or a smaller one.
    "tests/acceptance/test_child_processes.py::test_worker_survives_hanging_calls_and_sigterm_leaves_no_process",
    "tests/acceptance/test_closing.py::test_files_are_intact_and_no_thread_remains",
    "tests/project/test_in_venv.py::test_missing_environment_prints_setup_hint",
    "tests/project/test_in_venv.py::test_script_restarts_in_inactive_environment",
    "tests/rendezvous/policy/crawler/test_fields.py",
    # Another end-to-end test in the same file has the feature.
    "tests/acceptance/test_embed.py::test_embedded_worker_example_counts_words",
    "tests/acceptance/test_files.py::test_random_operations_survive_a_killed_worker",
    "tests/acceptance/test_local_retry.py::test_retry_prints_the_command_that_fetches_the_pages",
    "tests/acceptance/test_two_roots.py::test_swarm_survives_loss_of_one_root",
    # Simulations or fixed cases check the same rules.
    "tests/acceptance/test_lab.py::test_jobs_keep_their_processes_and_stay_within_their_shares",
    "tests/acceptance/test_sites_wishes.py::test_crawl_delay_holds_across_roots_and_worker_crashes",
    "tests/conformance/test_generated_pagination.py",
    "tests/conformance/test_generated_verdicts.py",
    # Statistics of long simulations. The rules behind them have unit tests.
    "tests/simulation/test_scenarios.py::test_failing_host_stays_rate_limited_and_does_not_slow_others",
    "tests/simulation/test_scenarios.py::test_lowest_priority_task_does_not_starve",
)

#: Likewise, the variants whose IDs start with a match of a regular expression. Each test must keep a variant in CI.
EXHAUSTIVE_VARIANTS: Final = {
    # Further seeds.
    "tests/acceptance/test_placement.py::test_output_and_files_are_those_of_python_whatever_happens": "[023]",
    "tests/conformance/test_crawl_cases.py::test_a_random_finite_site_gives_the_rows_of_a_breadth_first_search": "[^0]",
    "tests/conformance/test_merged_changes.py::test_a_table_of_changes_always_equals_a_full_export": "[^0]",
    "tests/rendezvous/chain/test_simulation.py::test_completed_tasks_are_paid_without_a_refill_at_a_steady_price": (
        "[^0]"
    ),
    "tests/simulation/test_long_calls.py": "[12]$|2-120",
    "tests/swarm/code/test_packing.py::test_ignored_files_are_those_that_git_ignores": r"\d\d",
    "tests/swarm/dropin/files/test_no_loss.py::test_no_version_of_the_user_is_lost": "[^0]",
    # PostgreSQL combined with another parameter. SQLite has every variant.
    "tests/rendezvous/chain/test_gas.py": "postgresql-alice",
    "tests/rendezvous/ledger/crawler": "postgresql-",
    "tests/rendezvous/ledger/tasks": "postgresql-",
    "tests/rendezvous/ledger/test_recovery.py": "postgresql-(False-True|True-False)",
    "tests/rendezvous/money/test_checked_calls.py": "postgresql-.*channel",
    "tests/rendezvous/money/test_paid_refetches.py": "postgresql-.*task",
    # PostgreSQL for scheduling rules. CI still checks its query plans, the transition table and whole swarms on it.
    "tests/rendezvous/ledger/crawler/test_crawl.py": "postgresql",
    "tests/rendezvous/ledger/tasks/test_calls.py": "postgresql",
    "tests/rendezvous/ledger/tasks/test_renewals.py": "postgresql",
    "tests/rendezvous/ledger/tasks/test_resources.py": "postgresql",
    "tests/rendezvous/ledger/tasks/test_tasks.py": "postgresql",
    # Combinations of releases. CI opens each format on both databases, and resumes every output of formats 3 and 7.
    "tests/upgrade/test_commands.py": r"format_[2456]-(?!lists-out\.jsonl)",
    "tests/upgrade/test_formats.py": "postgresql-format_[56]",
    "tests/upgrade/test_formats.py::test_the_same_command_resumes_a_paused_local_crawl": "format_[3-6]",
    "tests/upgrade/test_mixed_releases.py": "oldest caller|old root-(?!process_pool)",
    "tests/upgrade/test_stored_code.py": r"postgresql-0\.3",
    # The same rule in another setting.
    "tests/acceptance/test_away.py::test_workers_find_restored_root_and_old_root_exits": "False",
    "tests/acceptance/test_demo.py::test_interrupted_demo_stops_its_processes": "2-",
    "tests/acceptance/test_drop_ins.py::test_this_machine_gives_the_same_output": "local swarm-(libraries|groups)",
    "tests/acceptance/test_drop_ins.py::test_a_part_of_the_differential_suite": "optimized|joblib_forks|indirect",
    "tests/acceptance/test_export.py": "from-postgresql|submit",
    "tests/acceptance/test_inputs.py": "s3",
    "tests/acceptance/test_local_sharing.py::test_job_continues_when_another_program_ends": "b-9",
    "tests/acceptance/test_own_lane.py::test_what_only_the_drop_ins_accept_still_runs": "guarded-fork",
    "tests/acceptance/test_owner.py::test_the_traffic_cap_holds_in_both_directions": "large-files|failures",
    "tests/acceptance/test_paid_functions.py::test_wrong_results_are_caught_and_not_paid": "task",
    "tests/acceptance/test_resuming.py": "clean$|sent$",
    "tests/acceptance/test_rollback.py::test_paid_job_balances_after_a_copied_directory_is_put_back": "task",
    "tests/acceptance/test_rollback.py::test_paid_job_balances_after_a_copy_without_the_key_is_put_back": "task",
    "tests/acceptance/test_rollback.py::test_paid_job_balances_after_an_asynchronous_standby_is_promoted": "channel",
    "tests/acceptance/test_runspider.py": "kill the command",
    "tests/acceptance/test_successive_pools.py::test_a_sandbox_that_cannot_be_restored_is_replaced": "os",
    "tests/conformance/test_crawl_cases.py::test_a_trap_ends_after_some_dozens_of_pages_and_is_reported": "/cal",
    "tests/conformance/test_verdicts.py::test_every_interface_gives_the_same_report": "script|empty|disallowed|page",
    "tests/simulation/test_faults.py": ".*two attempts|4-1-drop-in|2-8-default|4-200-default|2-10-drop-in",
    "tests/simulation/test_shares.py": r"2-2-1\.0|3-1-2\.0|1-3-a/1 b/1|2-4-4",
    "tests/swarm/api/test_memory.py": "join$",
    "tests/swarm/dropin/test_launch.py::test_a_reference_is_loaded_by_any_child": "helpers-fork|email-spawn",
    "tests/swarm/formatting/test_uncaught.py": "(?!message).*-Pool",
    "tests/swarm/peer/test_fuzz.py": "/ipfs/(id/push|ping)",
}


def is_exhaustive(test_id: str) -> bool:
    """Return whether CI omits a test of the long tier."""
    if _is_listed(test_id, EXHAUSTIVE):
        return True
    variant = test_id.partition("[")[2].removesuffix("]")
    patterns = (pattern for entry, pattern in EXHAUSTIVE_VARIANTS.items() if _is_listed(test_id, (entry,)))
    return any(re.match(pattern, variant) for pattern in patterns)


def is_long(test_id: str, parameters: Mapping[str, object], *, is_first_variant: bool = True) -> bool:
    """Return whether the rules put a test in the long tier."""
    if not is_first_variant and _is_listed(test_id, SAMPLED):
        return True
    if parameters.get("database") == "postgresql" and not _is_listed(test_id, ON_POSTGRESQL):
        return True
    return _is_listed(test_id, LONG) and not _is_listed(test_id, NOT_LONG)


@functools.cache
def may_have_tests(file: str, *, long: bool) -> bool:
    """Return whether a tier must collect a file. Each process of pytest-xdist would otherwise import all of them."""
    if long:
        return _has_listed(file, (*LONG, *SAMPLED, _LEDGER_TESTS)) or "mark.long" in (_PROJECT / file).read_text()
    return _has_listed(file, NOT_LONG) or not _is_listed(file, LONG)


def _has_listed(file: str, entries: tuple[str, ...]) -> bool:
    return _is_listed(file, tuple(entry.partition("::")[0] for entry in entries))


def _is_listed(test_id: str, entries: tuple[str, ...]) -> bool:
    if not test_id.startswith(entries):  # this is much faster than the loop
        return False
    return any(test_id.startswith(entry) and test_id[len(entry) :][:1] in ("", "/", ":", "[") for entry in entries)
