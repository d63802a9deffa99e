"""The files and records of calls, between a real worker and a client."""

from __future__ import annotations

import asyncio
import os
import random
from pathlib import Path

import pytest
import trio

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.outputs.downloads import save_files
from swarm.client import Client, Result
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.serialization.codec import Codec, Encoded, Encoding
from swarm.content.serialization.files import File
from swarm.executors.base import Execution, Tools
from swarm.executors.families import Family
from swarm.ipfs.cid import LEAF_BYTES, build
from swarm.protocol.inputs import MAX_INPUT_BYTES
from swarm.wire import NewTask, TaskBody
from tests.rendezvous.test_tasks_without_urls import run_with_worker

KIND = "fn.files"
FILES = {"empty": b"", "small.txt": b"small", "large": random.Random(1).randbytes(9 * LEAF_BYTES + 1)}


def encode_files(directory: Path) -> Encoded:
    value = {"files": [File(directory / name) for name in FILES], "plain": {"$file": ["empty", 0]}}
    return Codec().encode_result(value, Encoding.JSON_IF_SMALL)


class ReturnFiles:
    """Returns the files of a directory input, or tries to store one of the worker's own."""

    version = "1"
    family = Family(can_fetch=False)

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        if "path" in task.spec:
            await tools.store_file(Path(task.spec["path"]))
        async with tools.open_directory(ContentRef(**task.spec["arguments"]), "tree") as tree:
            encoded = encode_files(tree)
            files = [await tools.store_file(path) for path in encoded.files]
        outcome = UrlOutcome(url="", records=await tools.store(encoded.data), record_count=1, attachments=tuple(files))
        return Execution(outcomes=(outcome,))


def check_export(client: Client, result: Result, directory: Path) -> None:
    save_files(client, result, directory)
    (record,) = result.records
    assert record["result"]["plain"] == {"$dict": {"$file": ["empty", 0]}}
    for item, (name, data) in zip(record["result"]["files"], FILES.items(), strict=True):
        assert (directory / item["$file"].pop("path")).read_bytes() == data
        assert item["$file"] == {"name": name, "cid": build(data).root, "size_bytes": len(data)}


@pytest.mark.slow
async def test_directory_goes_in_and_files_come_back(tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.mkdir()
    for name, data in FILES.items():
        (source / name).write_bytes(data)
    with (tmp_path / "huge").open("wb") as file:
        file.truncate(MAX_INPUT_BYTES + 1)
    os.mkfifo(tmp_path / "pipe")
    errors = {"huge": "the limit is 8,000,000,000", "pipe": "not a regular file", "absent": "No such file"}

    def request() -> None:
        with Client(api.url, api.operator.key) as client:
            job = client.open_job()
            ref = client.upload_input(job, source)
            specs = [{"function": "files", "number": 0, "arguments": {"cid": ref.cid, "size_bytes": ref.size_bytes}}]
            specs += [{"path": str(tmp_path / name)} for name in errors]
            task, *failed = client.submit([NewTask(kind=KIND, spec=spec) for spec in specs], job=job).tasks
            (waiting,) = client.submit([NewTask(kind="fn.other")]).tasks
            client.close_job(job)
            results = {result.task: result for result in client.as_completed(job, raw=True)}

            assert (results[task].raw_record, results[task].records) == (encode_files(source).data, ())
            files = results[task].manifest.outcomes[0].attachments
            assert [file.cid for file in files] == [build(data).root for data in FILES.values()]
            assert [b"".join(client.stream_content(file.cid)) for file in files] == list(FILES.values())
            assert client.result(task, raw=True) == results[task]
            check_export(client, client.result(client.task(task)), tmp_path)
            assert client.result(waiting) is None
            for one, message in zip(failed, errors.values(), strict=True):
                assert message in client.result(one).detail
                assert client.task(one).attempts == 1

    async with running_api(tmp_path) as api, asyncio.timeout(TEST_TIMEOUT_S):
        await asyncio.to_thread(trio.run, run_with_worker, api.url, tmp_path / "worker", {KIND: ReturnFiles()}, request)
