"""The help sections of ``swarm``."""

from __future__ import annotations

from typing import Final

from swarm.process.command_line import HelpSections

COMMAND_SECTIONS: Final[HelpSections] = {
    "Crawling": ("try", "crawl", "submit", "schedule"),
    "Results": ("results", "parse", "fields"),
    "Jobs and tasks": ("ls", "show", "watch", "why", "change", "pause", "resume", "cancel", "retry", "rm"),
    "Swarm": ("login", "logout", "status", "workers", "doctor"),
    "Payments and receipts": ("quote", "receipt", "verify"),
}

#: Shared by all commands with many options. Options are identified by their parameter names.
OPTION_SECTIONS: Final[HelpSections] = {
    "Extraction": ("extract", "each", "markdown", "jsonld", "links", "require", "schema", "extract_from"),
    "Input": ("pages", "url_column", "columns", "sheet", "encoding"),
    "Output": ("output", "output_format", "table", "no_ids", "bodies", "by_url"),
    "Link following": ("scope", "include", "exclude", "depth", "max_pages", "follow_nofollow", "disabled_guards"),
    "Requests": ("headers", "cookies", "no_cookie_jar", "method", "body", "proxy"),
    "Job": ("name", "since", "max_time", "strict", "label", "on_drop", "acceptance", "detach", "wait"),
    "Tasks": ("kind", "spec", "priority", "tier", "meta"),
    "Payments": ("reward", "budget", "settle"),
    "Local crawls": ("rate_per_s", "allow_private", "contact", "site_ca_file", "share"),
}
