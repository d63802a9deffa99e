"""The declaration of every job option.

Flags and their help, job file keys, the ``options`` of ``swarm.crawl`` and the dashboard's inputs are generated from
these tables, as are the labels of workers and the spec keys that the root compares. Every command imports them, so they
load other modules on demand.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarm.apps.crawler.jobs.options import content, execution, transfer
from swarm.client.jobs.option_types import Affects, Option, Part

#: The options by the title of their help section.
SECTIONS: Final[Mapping[str, tuple[Option, ...]]] = {
    "Extraction": content.EXTRACTION,
    "Pagination and detail pages": content.STEPS,
    "JavaScript": content.RENDERING,
    "Input": transfer.INPUT,
    "Output": transfer.OUTPUT,
    "Link following": transfer.LINK_FOLLOWING,
    "Requests": transfer.REQUESTS,
    "Job": execution.JOB,
    "Tasks": execution.TASKS,
    "Payments": execution.PAYMENTS,
    "Local crawls": execution.LOCAL_CRAWLS,
}
OPTIONS: Final[Mapping[str, Option]] = {option.name: option for section in SECTIONS.values() for option in section}


def options_of(command: str, *parts: Part) -> list[Option]:
    """Return a command's options, limited to some parts if any are given."""
    return [option for option in OPTIONS.values() if command in option.commands and (option.part in parts or not parts)]


def list_spec_keys(*affects: Affects) -> tuple[str, ...]:
    """Return the spec keys of the options that affect any of these."""
    return tuple(name for name, option in OPTIONS.items() if option.part is Part.SPEC and option.affects in affects)


def find_option(key: str) -> Option | None:
    """Look up an option by its key or its name. Hyphens and underscores are interchangeable."""
    name = key.replace("-", "_")
    return OPTIONS.get(name) or next((one for one in OPTIONS.values() if one.key.replace("-", "_") == name), None)
