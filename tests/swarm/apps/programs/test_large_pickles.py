"""Large pickles are hashed and uploaded in pieces, with the same digests as whole ones."""

import pickle
import random
import sys
import uuid
from datetime import UTC, datetime
from types import ModuleType, SimpleNamespace

import pytest

from swarm.apps.programs.encoding.pickling import dumps, remove_volatile
from swarm.apps.programs.files.uploads import MAX_COPIED_BYTES, upload_pickle
from swarm.apps.programs.pickles.digests import digest_exact, digest_stable
from swarm.content.dropin_format import VOLATILE
from swarm.ipfs.cid import LEAF_BYTES, build

MARK = VOLATILE.encode() + b"0a" * 16


@pytest.mark.parametrize("data", [b"", b"plain", MARK, b"a" + MARK + MARK + b"b" + MARK[:-1], MARK + b"ff"])
def test_a_fingerprint_omits_only_the_volatile_parts(data):
    assert digest_stable(data) == digest_exact(remove_volatile(data))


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


def test_the_context_of_a_scikit_learn_fit_arrives_exactly_and_has_the_same_key_in_every_run(monkeypatch):
    module = ModuleType("sklearn.callback")
    module.CallbackContext = type("CallbackContext", (), {"__module__": module.__name__})
    for name in ("sklearn", module.__name__):
        monkeypatch.setitem(sys.modules, name, module)
    keys = set()
    for task_id in (1, 1, 2):
        context = module.CallbackContext()
        vars(context).update(root_uuid=uuid.uuid4(), init_time=datetime.now(UTC), task_id=task_id)
        data = dumps(context)
        assert vars(pickle.loads(data)) == vars(context)  # noqa: S301
        keys.add(remove_volatile(data))
    assert len(keys) == 2
