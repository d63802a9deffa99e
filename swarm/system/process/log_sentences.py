"""Log events as sentences, for a person who watches a terminal.

A program lists sentences for the events that matter to its owner. Other warnings and errors are described by their name
and fields, and other routine events are omitted.
"""

from __future__ import annotations

import string
from collections.abc import Mapping
from typing import Any, Final

from swarm.system.text.terminal import escape_line

#: A format string for each event name. Its fields are those of the event. An empty one omits the event.
Sentences = Mapping[str, str]

_COMMON: Final[Sentences] = {
    "library_logged": "{library}: {said}",
    "metrics_served": "Metrics are served at {url}",
    "mdns_unavailable": "Peers cannot be discovered by mDNS: {reason}",
    "block_rotted": "The stored block {cid} is damaged.",
    "store_upgrading": "Upgrading the stored results in {directory}: {blocks_done} blocks done.",
}
_LABELS: Final = {"warning": "warning: ", "error": "error: ", "critical": "error: "}
_CAUSES: Final = ("message", "reason", "why", "error")
_REMEDIES: Final = ("todo", "hint")
_NOT_DETAILS: Final = frozenset({"event", "level", "timestamp", "exception", "fence", *_CAUSES, *_REMEDIES})


def describe_event(event: Mapping[str, Any], sentences: Sentences) -> str | None:
    """Return a sentence, followed by any remedy on its own line, or None if the event is routine."""
    fields = {name: escape_line(str(value)) for name, value in event.items() if value not in (None, "")}
    name, label = fields.get("event", ""), _LABELS.get(event["level"], "")
    template = sentences.get(name, _COMMON.get(name))
    if template == "" or (name == "library_logged" and not label):
        return None
    if template is not None and all(field in fields for _, field, _, _ in string.Formatter().parse(template) if field):
        sentence = template.format_map(fields)
    elif label:
        sentence = _describe_fields(name, fields)
    else:
        return None
    return add_remedy(label + sentence, next((fields[key] for key in _REMEDIES if key in fields), None))


def add_remedy(sentence: str, remedy: str | None) -> str:
    return f"{sentence}\n  {_capitalize(remedy)}" if remedy else sentence


def _describe_fields(name: str, fields: Mapping[str, str]) -> str:
    sentence = ": ".join([_capitalize(name.replace("_", " ")), *(fields[key] for key in _CAUSES if key in fields)])
    details = ", ".join(f"{key.replace('_', ' ')}: {value}" for key, value in fields.items() if key not in _NOT_DETAILS)
    return f"{sentence} ({details})" if details else sentence


def _capitalize(text: str) -> str:
    """Capitalize the first word, unless it is a name such as ``swarm-root``."""
    return text[0].upper() + text[1:] if text.partition(" ")[0].isalpha() and not text.startswith("swarm ") else text
