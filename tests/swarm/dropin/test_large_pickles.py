"""Large pickles are hashed and uploaded in pieces, with the same digests as whole ones."""

import hashlib
import random
from types import SimpleNamespace

import pytest

from swarm.content.cid import LEAF_BYTES, build
from swarm.content.dropin_format import VOLATILE
from swarm.dropin.encoding.pickling import digest_stable, remove_volatile
from swarm.dropin.files.uploads import MAX_COPIED_BYTES, upload_pickle

MARK = VOLATILE.encode() + b"0a" * 16


@pytest.mark.parametrize("data", [b"", b"plain", MARK, b"a" + MARK + MARK + b"b" + MARK[:-1], MARK + b"ff"])
def test_a_fingerprint_omits_only_the_volatile_parts(data):
    assert digest_stable(data) == hashlib.sha256(remove_volatile(data)).digest()


@pytest.mark.parametrize("extra_bytes", [1, LEAF_BYTES])
def test_a_large_pickle_has_the_blocks_of_an_ordinary_input(extra_bytes):
    data = bytes(MAX_COPIED_BYTES // 2) + random.Random(1).randbytes(MAX_COPIED_BYTES // 2 + extra_bytes)
    requests = []
    client = SimpleNamespace(
        _reuse_blocks=lambda _job, _root, sizes: list(sizes),
        _upload_blocks=lambda _job, _root, blocks: requests.append(blocks),
    )
    ref = upload_pickle(client, "job", data)
    dag = build(data)
    assert (ref.cid, ref.size_bytes) == (dag.root, len(data))
    assert sorted(block for blocks in requests for block in blocks) == sorted(dag.blocks.items())
    assert all(sum(len(block) for _, block in blocks) < 4 * LEAF_BYTES for blocks in requests)
