"""The names and sizes of an archive's parts. Changing any of them changes CIDs, and needs a new format version."""

from __future__ import annotations

from typing import Final

SUMMARY: Final = "job.json"
ROWS: Final = "rows.jsonl"
#: Contains one numbered directory, called a part, per ``PART_TASKS`` tasks.
RESULTS: Final = "results"
TASKS: Final = "tasks.jsonl"
MANIFESTS: Final = "manifests"
CONTENT: Final = "content"

PART_TASKS: Final = 1_000
#: A larger directory is split into numbered ones. This keeps its block below the 1 MiB that IPFS peers exchange.
MAX_DIRECTORY_ENTRIES: Final = 8_192
