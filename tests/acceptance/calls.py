"""The outcomes of calls, and bundles that no pool has checked."""

import io
import json
import tarfile
from pathlib import Path

import msgspec
import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from swarm.content.calls import CODE_KIND, Call, SentCode
from swarm.content.locations import Location
from swarm.wire import NewTask, Requires


def result(future):
    return future.result(TEST_TIMEOUT_S)


def failure(future):
    with pytest.raises(swarm.TaskError) as raised:
        result(future)
    return raised.value


def build_archive(members):
    stream = io.BytesIO()
    for name, content in members.items():
        info = tarfile.TarInfo(name)
        if content is None:
            info.type = tarfile.DIRTYPE
        elif isinstance(content, Path):
            info.type, info.linkname = tarfile.SYMTYPE, str(content)
        else:
            info.size = len(content)
        data = content if isinstance(content, bytes) else b""
        stream.write(info.tobuf(tarfile.GNU_FORMAT) + data + bytes(-len(data) % tarfile.BLOCKSIZE))
    return stream.getvalue() + bytes(2 * tarfile.BLOCKSIZE)


def run_bundle(client, members=None, lock=None, source="def f(): return 1", labels=(), **fields):
    """Run ``job.f()`` from a bundle that no pool has checked."""
    files = {"code": None, "code/job.py": source.encode(), **(members or {})}
    archive = build_archive({**files, "lock.json": json.dumps(lock or {}).encode()})
    with swarm.Pool(client=client) as pool:
        pool.put(__file__)  # creates the job
        code = SentCode(bundle=client.upload_input(pool.job, archive), location=Location("job", "f"), **fields)
        spec = msgspec.to_builtins(Call(function="job.f", number=0, arguments="[[],{}]", code=code))
        new = NewTask(kind=CODE_KIND, spec=spec, max_attempts=1, requires=Requires(labels=labels))
        (task,) = client.submit([new], job=pool.job).tasks
        future = pool.get_future(task)
        future.exception(TEST_TIMEOUT_S)
        return future


def lock_package(name, digest):
    return {"packages": [{"name": name, "version": "1.0", "hashes": [digest]}]}
