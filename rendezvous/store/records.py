"""Verification of the results that are a single record. ``swarm.content.calls`` describes their format."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.policy.families import FamilyRules, choose_rules
from rendezvous.store.port import RootStore
from rendezvous.store.received import MAX_INLINE_RECORD_BYTES, Received
from swarm.content.call_values import MAX_VALUE_BYTES
from swarm.content.calls import RESULT_KEY
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome
from swarm.content.serialization import records as binary
from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.cid import is_raw
from swarm.model import Refusal, RefusalCode
from swarm.protocol.inputs import MAX_INPUT_BYTES

#: This leaves room for the key and the newline around the largest value.
MAX_RECORD_BYTES: Final = MAX_VALUE_BYTES + 64
#: A larger record is accepted without being read back, which would cost as much as receiving it. Its reader finds out
#: if it is malformed, and only a spot check can tell whether a value is right.
MAX_VALIDATED_BYTES: Final = 256 * 1024
UNREADABLE: Final = Refusal(RefusalCode.RESULT_UNREADABLE, "the result's record cannot be read; upload it again")

#: Checks the syntax without building the value, and stops at the first unknown key.
_decode_record: Final = msgspec.json.Decoder(
    msgspec.defstruct("Record", [(RESULT_KEY, msgspec.Raw)], forbid_unknown_fields=True)
).decode


def find_rules(manifest: Manifest) -> FamilyRules:
    """Return the rules of the family that a manifest says its task belongs to."""
    return choose_rules(manifest.kind, [outcome.url for outcome in manifest.outcomes if outcome.url])


def find_record(manifest: Manifest) -> ContentRef | None:
    """Return the reference to the record of a call's manifest, or None if the manifest has any other form."""
    if len(manifest.outcomes) != 1 or not find_rules(manifest).returns_value:
        return None
    (outcome,) = manifest.outcomes
    expected = UrlOutcome(
        url="",
        records=outcome.records,
        record_count=1,
        took_s=outcome.took_s,
        attachments=outcome.attachments,
        output=outcome.output,
        undone=outcome.undone,
        has_changed_tuples=outcome.has_changed_tuples,
        differences=outcome.differences,
        environment=outcome.environment,
        relayed=outcome.relayed,
    )
    if outcome != expected or outcome.records is None or outcome.records.size_bytes > MAX_RECORD_BYTES:
        return None
    if any(file.size_bytes > MAX_INPUT_BYTES for file in outcome.content_refs()):
        return None
    return outcome.records


async def verify_records(
    reported: Sequence[DoneItem | Refusal], *, store: RootStore, received: Received
) -> list[DoneItem | Refusal]:
    """Attach the records that are small. Clear ``call_record`` if it is malformed, so that the ledger rejects it."""
    results = list(reported)
    for index, item in enumerate(reported):
        if isinstance(item, Refusal) or (ref := item.call_record) is None or ref.size_bytes > MAX_VALIDATED_BYTES:
            continue
        record = received.read([ref]).get(ref.cid) or await read_record(store, ref)
        if record is None:
            results[index] = UNREADABLE
        elif not _is_well_formed(record):
            results[index] = msgspec.structs.replace(item, call_record=None)
            await received.save(store)  # the ledger still accepts it if the task is not a call
        elif item.manifest is not None and len(record) <= MAX_INLINE_RECORD_BYTES and is_raw(ref.cid):
            results[index] = msgspec.structs.replace(item, inline_record=record)
    return results


async def read_record(store: RootStore, ref: ContentRef) -> bytes | None:
    """Read a record, or return None if it is missing or damaged."""
    try:
        return await store.read(ref.cid, MAX_RECORD_BYTES)
    except (ContentMismatch, MalformedInput):
        return None


def _is_well_formed(record: bytes) -> bool:
    if binary.is_binary(record):
        return binary.is_well_formed(record)
    if record.find(b"\n") not in (-1, len(record) - 1) or b"\r" in record:
        return False
    try:
        _decode_record(record)
    except (ValueError, RecursionError):
        return False
    return True
