"""The help sections of ``swarm``."""

from __future__ import annotations

from typing import Final

from swarm.apps.crawler.jobs.options import SECTIONS
from swarm.system.process.command_line import HelpSections

COMMAND_SECTIONS: Final[HelpSections] = {
    "Programs": ("python", "each", "hosts"),
    "Jobs and tasks": (
        *("ls", "show", "search", "watch", "why", "results", "publish"),
        *("pause", "resume", "cancel", "retry", "rm"),
    ),
    "Crawling": ("try", "crawl", "submit", "run", "runspider", "schedule", "change", "parse", "fields", "mcp"),
    "Swarm": ("login", "logout", "status", "workers", "doctor"),
    "Payments and receipts": ("quote", "receipt", "verify"),
}

#: The options that ``-h`` lists, for each command that has more than a dozen.
COMMON_OPTIONS: Final = {
    "python": "--local --with-local --read --files --resume --dry-run --env --trust-results --label --trusted-only "
    "--reward --budget",
    "each": "--files --read -0 --dry-run --detach --force --overwrite --timeout --cores --label --reward --budget",
    "results": "-o --format --table --no-ids --failed --changed --bodies --by-url --into --overwrite --follow --accept",
    "try": "-e --each --auto --example --markdown --jsonld --links --render --wait-for -H --cookie --format",
    "crawl": "-e --each --auto --markdown -o --next --detail --detail-extract --include --max-pages --render --rate",
    "submit": "-e --each --auto --markdown -o --url-column --render -H --rate --name --wait --detach",
    "runspider": "-a -s -o -O -L --python --restart --name --strict --rate --allow-private --contact",
    "mcp": "--purpose --max-pages --max-time --rate --concurrency --allow-private --contact --label --trusted-only "
    "--reward --budget --settle",
    "parse": "-e --each --auto --markdown --jsonld --links --require --schema -o --format --table --no-ids",
}

#: Parameters that are not job options, but belong in one of their sections.
_OTHER_PARAMETERS: Final[HelpSections] = {
    "Input": ("pages", "ipfs", "ipfs_timeout_s"),
    "Output": ("row_format", "bodies", "by_url"),
    "Job": ("save",),
}
#: Shared by all commands with many options. Options are identified by their parameter names.
OPTION_SECTIONS: Final[HelpSections] = {
    title: (*(option.name for option in options), *_OTHER_PARAMETERS.get(title, ()))
    for title, options in SECTIONS.items()
}
