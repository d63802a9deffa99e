"""The crawler's data in the rows of exports."""

from __future__ import annotations

import zlib

import msgspec

from rendezvous.apps.crawler.ledger.field_stats import pack_counts, unpack_counts
from rendezvous.apps.crawler.ledger.frontier.guards import Trail
from rendezvous.ledger.transfer.format import BulkRow, FieldsRow, TrailRow


def transfer_row(row: BulkRow) -> BulkRow:
    """Validate a row. Remove the task numbers from statistics, because they mean other tasks in another ledger."""
    try:
        if isinstance(row, TrailRow):
            msgspec.json.decode(row.trail, type=Trail)
        elif isinstance(row, FieldsRow) and row.counts:
            counts = unpack_counts(row.counts)
            counts.had.clear()
            return msgspec.structs.replace(row, counts=pack_counts(counts))
    except (zlib.error, msgspec.DecodeError) as exc:
        raise ValueError(f"a row of {row.get_table()} is damaged: {exc}") from exc
    return row
