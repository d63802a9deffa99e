"""Verification of reported results before they reach the ledger.

A result passes if its manifest names the right task and worker, and all content that it references is complete in the
root's store. The ledger checks separately that the lease is still valid.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Mapping, Sequence

from rendezvous.errors import refusal_of
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, LeaseRef, SignedCompletion
from rendezvous.store.port import Content, RootStore
from rendezvous.store.received import NOTHING_RECEIVED, Received
from rendezvous.store.records import find_record, find_rules, verify_records
from swarm.content.login import is_moved
from swarm.content.manifest import Look, Manifest, decode_manifest
from swarm.errors import ContentMismatch, MalformedInput, SwarmError
from swarm.ipfs.cid import is_raw, verify_block
from swarm.model import Address, Cid, Refusal, RefusalCode
from swarm.protocol.poll import Done
from swarm.protocol.receipts import check_completion
from swarm.wire import MAX_MANIFEST_BYTES, Completion

#: Maximum number of missing blocks listed in an error.
MAX_LISTED_BLOCKS = 10

#: A worker with a wrong resolver would otherwise remove the pages of an incremental crawl.
_GONE = Look(words=(1,), result=(1,), size=1, words_digest=2, excerpt="Not found")

#: A manifest and its encoded size in bytes.
_ParsedManifest = tuple[Manifest, int]


async def verify_all(
    reported: Sequence[Done],
    *,
    worker: WorkerRef,
    payout: Address,
    network_id: str,
    store: RootStore,
    ledger: Ledger,
    received: Received = NOTHING_RECEIVED,
) -> list[DoneItem | Refusal]:
    """Verify reported results, preserving their order. Each lease is verified at most once.

    Nearly all pages fit in a single block, and these are looked up in one batch. Other content may require walking many
    blocks, so it is checked only if the worker holds the lease. Otherwise the result is passed on unverified, and the
    ledger either rejects it or recognizes it as a retry.

    The blocks in ``received`` are not looked up, because they have just been verified. Deferred ones are stored first,
    unless they are all attached to the results as inline records.

    Raises:
        SwarmError: the ledger or the store is unavailable.
    """
    if not reported:
        return []
    leases = [LeaseRef(done.task, done.fence) for done in reported]
    inline = await _read_inline(reported, store, received)
    resolved = await _check_fast_path(inline, store, received)
    costly = [lease for lease, is_resolved in zip(leases, resolved, strict=True) if not is_resolved]
    held = (
        await ledger.read(lambda reader: reader.completable_leases(worker, costly), brief=True)
        if costly
        else frozenset()
    )
    allowed = {*held, *(set(leases) - set(costly))}

    async def verify_stored(done: Done, parsed: _ParsedManifest | Refusal | None) -> DoneItem | Refusal:
        try:
            manifest = parsed if parsed is not None else await _read_stored(done.cid, store)
            if isinstance(manifest, Refusal):
                return manifest
            result = to_item(done, manifest)
            return result if isinstance(result, Refusal) else await _check_missing(manifest[0], store) or result
        except SwarmError as exc:
            refusal = refusal_of(exc)
            if refusal is None:
                raise
            return refusal

    def to_item(done: Done, parsed: _ParsedManifest | Refusal) -> DoneItem | Refusal:
        return (
            parsed
            if isinstance(parsed, Refusal)
            else _build_item(done, *parsed, ref=worker, payout=payout, network=network_id)
        )

    checked: list[DoneItem | Refusal | None] = []
    pending: list[Awaitable[DoneItem | Refusal]] = []
    for done, lease, parsed, is_resolved in zip(reported, leases, inline, resolved, strict=True):
        if lease not in allowed:
            unverified = DoneItem(task=done.task, fence=done.fence, cid=done.cid, size_bytes=0, verified=False)
            checked.append(unverified)
            continue
        allowed.remove(lease)
        if parsed is not None and is_resolved:
            checked.append(to_item(done, parsed))
        else:
            checked.append(None)
            pending.append(verify_stored(done, parsed))
    verified = iter(await asyncio.gather(*pending)) if pending else iter(())
    items = [item if item is not None else next(verified) for item in checked]
    return await verify_records(items, store=store, received=received)


async def _read_inline(
    reported: Sequence[Done], store: RootStore, received: Received
) -> list[_ParsedManifest | Refusal | None]:
    """Parse the manifests that came with a poll, and store the blocks that the ledger cannot commit with them."""
    inline = [None if done.manifest is None else _parse_inline(done.cid, done.manifest) for done in reported]
    await received.wait_until_saved()
    if received.is_deferred and not _has_only_records(received, inline):
        await received.save(store)
    if received.has_failed:  # the worker retries over HTTP, where it sees the error and stops claiming tasks
        return [_reject_unstored(parsed, received) if isinstance(parsed, tuple) else parsed for parsed in inline]
    return inline


def _has_only_records(received: Received, inline: Sequence[_ParsedManifest | Refusal | None]) -> bool:
    """Return whether all results are those of calls without files, and a bundle has nothing but their records."""
    cids = set()
    for parsed in inline:
        if not isinstance(parsed, tuple):
            return False
        manifest, _ = parsed
        record = find_record(manifest)
        if record is None or manifest.outcomes[0].attachments:
            return False
        cids.add(record.cid)
    return received.frames.keys() <= cids


async def read_manifests(stored: Mapping[Cid, bytes], store: RootStore) -> dict[Cid, tuple[Manifest, bool]]:
    """Parse the blocks that are manifests. Return each with a flag for whether its content is complete.

    Raises:
        IpfsUnreachable: the store is unavailable.
    """
    manifests = {
        cid: parsed for cid, body in stored.items() if not isinstance(parsed := _parse_inline(cid, body), Refusal)
    }
    resolved = await _check_fast_path([*manifests.values()], store)
    return {
        cid: (manifest, is_resolved or await _check_missing(manifest, store) is None)
        for (cid, (manifest, _)), is_resolved in zip(manifests.items(), resolved, strict=True)
    }


def _parse_inline(cid: Cid, body: bytes) -> _ParsedManifest | Refusal:
    """Check a manifest against its CID, and parse it."""
    try:
        verify_block(cid, body)
        return decode_manifest(body), len(body)
    except ContentMismatch as exc:
        return _cid_mismatch(exc)
    except MalformedInput as exc:
        return Refusal(RefusalCode.RESULT_UNREADABLE, f"{cid} is not a valid manifest: {exc}")


async def _read_stored(cid: Cid, store: RootStore) -> _ParsedManifest | Refusal:
    try:
        body = await store.read(cid, MAX_MANIFEST_BYTES)
    except (ContentMismatch, MalformedInput) as exc:
        return _cid_mismatch(exc)
    if body is None:
        return Refusal(
            RefusalCode.RESULT_UNREADABLE,
            f"the manifest {cid} is not in the root's store; upload it before completing the task",
            details={"missing": [cid]},
        )
    try:
        return decode_manifest(body), len(body)
    except MalformedInput as exc:
        return Refusal(RefusalCode.RESULT_UNREADABLE, f"{cid} is not a valid manifest: {exc}")


def _cid_mismatch(exc: SwarmError) -> Refusal:
    return Refusal(RefusalCode.RESULT_UNREADABLE, f"the manifest does not match its CID: {exc}")


async def _check_fast_path(
    inline: Sequence[_ParsedManifest | Refusal | None], store: RootStore, received: Received = NOTHING_RECEIVED
) -> list[bool]:
    """Flag the results that need no further reads: those already rejected or fully stored as single blocks.

    Raises:
        IpfsUnreachable: the store is unavailable.
    """
    referenced = [
        None if parsed is None else () if isinstance(parsed, Refusal) else _single_block_contents(parsed[0])
        for parsed in inline
    ]
    contents = {content for blocks in referenced for content in blocks or ()}
    contents -= set(received.sizes.items())
    try:
        missing = {*(await store.list_unstored(contents) if contents else ())}
    except (ContentMismatch, MalformedInput):  # checking the results one by one will find the corrupt one
        return [blocks == () for blocks in referenced]
    return [blocks is not None and not any(cid in missing for cid, _ in blocks) for blocks in referenced]


def _single_block_contents(manifest: Manifest) -> Sequence[Content] | None:
    """Return a manifest's content if every item is a single raw block, otherwise None."""
    contents = _list_contents(manifest)
    return contents if all(is_raw(cid) for cid, _ in contents) else None


def _list_contents(manifest: Manifest) -> Sequence[Content]:
    return tuple((ref.cid, ref.size_bytes) for ref in manifest.content_refs())


async def _check_missing(manifest: Manifest, store: RootStore) -> Refusal | None:
    """Reject a manifest that references blocks missing from the store.

    Raises:
        IpfsUnreachable: the store is unavailable.
    """
    try:
        missing = await store.list_unstored(_list_contents(manifest))
    except (ContentMismatch, MalformedInput) as exc:
        return Refusal(RefusalCode.RESULT_UNREADABLE, f"the manifest references corrupt content: {exc}")
    return _missing_error(missing) if missing else None


def _reject_unstored(parsed: _ParsedManifest, received: Received) -> _ParsedManifest | Refusal:
    missing = [ref.cid for ref in parsed[0].content_refs() if ref.cid in received.frames]
    return _missing_error(missing) if missing else parsed


def _missing_error(missing: list[Cid]) -> Refusal:
    return Refusal(
        RefusalCode.RESULT_UNREADABLE,
        f"{len(missing)} blocks referenced by the manifest are missing; upload them before completing the task",
        details={"missing": missing[:MAX_LISTED_BLOCKS]},
    )


def _build_item(
    done: Done, manifest: Manifest, length_bytes: int, *, ref: WorkerRef, payout: Address, network: str
) -> DoneItem | Refusal:
    """Build the ledger item for a result, after checking its task, worker and signature."""
    if manifest.task != done.task or manifest.worker != ref.address:
        return Refusal(
            RefusalCode.RESULT_MISMATCH,
            f"the manifest is for task {manifest.task} by {manifest.worker}; expected {done.task} by {ref.address}",
        )
    signed = _verify_proof(done, ref.address, payout, network)
    if isinstance(signed, Refusal):
        return signed
    call_record = find_record(manifest)
    ran_s = done.ran_s
    if call_record is not None:  # the reported time includes waiting for a child process
        ran_s = manifest.outcomes[0].took_s or ran_s
    return DoneItem(
        task=done.task,
        fence=done.fence,
        cid=done.cid,
        size_bytes=length_bytes + sum(content.size_bytes for content in manifest.content_refs()),
        manifest=done.manifest,
        accepted=done.accepted,
        ran_s=ran_s,
        signed=signed,
        links=next((outcome.links for outcome in manifest.outcomes if outcome.links is not None), None),
        has_news=manifest.is_payable,
        is_extracted=_is_extracted(manifest),
        executor_version=manifest.versions.get(manifest.kind),
        opt_out=next((outcome.detail for outcome in manifest.outcomes if outcome.is_skipped), None),
        is_gone=any(outcome.change == "gone" and outcome.body is None for outcome in manifest.outcomes),
        change=_read_row_change(manifest),
        call_record=call_record,
        rules=find_rules(manifest),
        look=None if done.accepted else _read_look(manifest),
        is_moved=any(is_moved(outcome.answers) for outcome in manifest.outcomes),
    )


def _is_extracted(manifest: Manifest) -> bool:
    return any(outcome.url and outcome.record_count is not None for outcome in manifest.outcomes)


def _read_look(manifest: Manifest) -> Look | None:
    """Return the look of a result's first page. A reused page was judged by the crawl that fetched it."""
    page = next((outcome for outcome in manifest.outcomes if outcome.reason is None), None)
    if page is None or (page.change == "unchanged" and page.body is not None and page.body.cid in page.taken_over):
        return None
    if page.change == "gone" and page.body is None:
        return _GONE
    return page.look if page.look and page.look.text_digest else None  # a result that 0.8.0 has kept has no digests


def _read_row_change(manifest: Manifest) -> str | None:
    return next((outcome.change for outcome in manifest.outcomes if outcome.record_count != 0), None)


def _verify_proof(done: Done, worker: Address, payout: Address, network_id: str) -> SignedCompletion | Refusal | None:
    if done.proof is None:
        return None
    generation, signature = done.proof.generation, done.proof.signature
    error = check_completion(
        Completion(
            network=network_id,
            task=done.task,
            generation=generation,
            result=done.cid,
            fence=done.fence,
            worker=worker,
            payout=payout,
            signature=signature,
        )
    )
    if error is not None:
        return Refusal(RefusalCode.SIGNATURE_INVALID, f"{error}; fix the signature or omit it")
    return SignedCompletion(generation=generation, payout=payout, signature=signature)
