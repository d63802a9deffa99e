"""The crawler's queries, which are imported on first use so that a job of functions does not load them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from rendezvous.apps.crawler.ledger.repaired_results import RepairedResultReader

#: The methods that ``RunReader`` adds to ``RepairedResultReader``.
_NAMES: Final = """
    _crawls_of _explain_unseen _find _find_link _find_task _name _repairs_of _skip_details _skip_examples _warnings_of
    active_warnings crawl_before crawl_settings done_after done_pages explain_url field_runs fields
    fields_before find_baseline find_failed_page find_field_baseline find_finished_job find_holders find_intact_run
    find_job_number find_last_repairable_run last_checked_event last_done last_job_number
    list_completed_tasks list_finished_runs list_repairs list_running_jobs pages_before
    read_bodies sample_tasks select_list_pages tasks_by_number
"""


class _LazyMethod:
    def __set_name__(self, _owner: type, name: str) -> None:
        self._name = name

    def __get__(self, reader: object, owner: type) -> Any:
        from rendezvous.apps.crawler.ledger.run_reader import RunReader

        return getattr(RunReader, self._name).__get__(reader, owner)


if TYPE_CHECKING:
    from rendezvous.apps.crawler.ledger.run_reader import RunReader

    LazyRunReader = RunReader
else:
    LazyRunReader = type("LazyRunReader", (RepairedResultReader,), {name: _LazyMethod() for name in _NAMES.split()})
