"""A worker enforces its owner's consent itself, even if the root grants it another requester's code."""

import msgspec
import pytest

from swarm.apps.functions.children import open_children
from swarm.apps.functions.worker.executor import CodeExecutor
from swarm.content.calls import CODE_KIND, Call, SentCode
from swarm.content.locations import Location
from swarm.content.manifest import ContentRef
from swarm.executors.base import TaskFailed, Tools
from swarm.ipfs.cid import raw_cid
from tests.swarm.worker.test_parts import grant


@pytest.mark.parametrize(
    ("sender", "reason", "is_retryable"), [("carol", "worker_declined", True), (None, "bad_spec", False)]
)
async def test_code_without_consent_is_refused_before_its_download(tmp_path, sender, reason, is_retryable):
    code = SentCode(bundle=ContentRef(raw_cid(b"code"), 4), location=Location("words", "count"))
    spec = msgspec.to_builtins(Call(function="words.count", number=0, arguments="[[],{}]", code=code))
    task = msgspec.structs.replace(grant().task, kind=CODE_KIND, urls=(), spec=spec, code_sender=sender)
    async with open_children([], 1, {}) as children:
        executor = CodeExecutor(children, None, ["alice", "bob"], tmp_path / "guests", {})
        with pytest.raises(TaskFailed) as failed:
            await executor.run(task, Tools(fetch=None, store=None, worker=""))
    assert (failed.value.reason, bool(failed.value.retryable)) == (reason, is_retryable)
