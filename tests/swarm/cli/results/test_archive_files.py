"""Archives that are damaged, modified, unsigned or unsafe to publish."""

from __future__ import annotations

import contextlib
import gc
import io
import json
import os
import struct
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import orjson
import pytest

from harness.services.kubo import Kubo, running_kubo
from swarm.apps.crawler.extract.parse import MAX_RECORDS
from swarm.apps.crawler.outputs.car.reader import Archive
from swarm.apps.crawler.outputs.car.transport import connect_archive
from swarm.client.content import measure_result
from swarm.content.manifest import ContentRef, Manifest, ResponseHead, UrlOutcome, encode_manifest
from swarm.errors import MalformedInput
from swarm.ipfs.car import encode_car, read_car
from swarm.ipfs.car_file import CarFile
from swarm.ipfs.cid import MAX_BLOCK_BYTES, build, raw_cid
from swarm.ipfs.directory import Entry, encode_directory, parse_directory
from swarm.model import DISCARDED
from swarm.protocol.archives import NO_TASKS, SignedSummary, extend_digest, sign_summary
from swarm.protocol.signing import peer_id_from_seed
from swarm.wire import decode, encode
from tests.command import Swarm
from tests.fake_api import SEED, WORKER, FakeApi

pytestmark = pytest.mark.xdist_group("archive_files")

T = TypeVar("T")

KEY = peer_id_from_seed(SEED)
TASKS = "results/0000000/tasks.jsonl"
#: The archive of ``finish_shop`` in format 1. If this changes, released archives no longer verify.
SHOP_CID = "bafybeidy2d5ngtocetnfr62oazkdftwtzcftm7inlwsltqb32kmchf7r6m"


class Car:
    """An editable copy of ``job.car``."""

    def __init__(self) -> None:
        self.blocks = dict(read_car(Path("job.car").read_bytes()))
        file = CarFile("job.car")
        file.close()
        self.root = file.root

    def find(self, path: str) -> str:
        cid = self.root
        for name in filter(None, path.split("/")):
            cid = parse_directory(self.blocks[cid])[name]
        return cid

    def read(self, path: str) -> bytes:
        return self.blocks[self.find(path)]

    def write(self, path: str, data: bytes) -> None:
        """Replace or add a file, and update the CIDs above it."""
        dag = build(data)
        self.blocks |= dag.blocks
        cid = dag.root
        while path:
            path, _, name = path.rpartition("/")
            entries = parse_directory(self.read(path)) | {name: cid}
            entry, block = encode_directory({name: Entry(one, self._measure(one)) for name, one in entries.items()})
            cid, self.blocks[entry.cid] = entry.cid, block
        self.root = cid
        self.save()

    def remove_signature(self) -> None:
        self.write("job.json", encode(SignedSummary(decode(self.read("job.json"), SignedSummary).data)) + b"\n")

    def save(self) -> None:
        Path("job.car").write_bytes(b"".join(encode_car([(self.root, self.blocks[self.root]), *self.blocks.items()])))

    def _measure(self, cid: str) -> int:
        children = ()
        with contextlib.suppress(MalformedInput):  # a file
            children = () if cid.startswith("bafk") else parse_directory(self.blocks[cid]).values()
        return len(self.blocks[cid]) + sum(map(self._measure, children))


@pytest.fixture(scope="module")
def kubo(tmp_path_factory: pytest.TempPathFactory, needs_kubo: None) -> Iterator[Kubo]:
    with running_kubo(tmp_path_factory.mktemp("kubo")) as kubo:
        yield kubo


def finish_shop(swarm: Swarm, api: FakeApi) -> None:
    swarm(
        "submit", "http://site/green", "http://site/black", "http://site/gone", "-e", "title=h1::text", "--name", "tea"
    )
    green, black, gone = api.tasks
    api.finish(green, {"title": "Green"}, body=b"<h1>Green</h1>")
    api.finish(black, {"title": "Black"}, body=b"<h1>Black</h1>")
    api.fail(gone, "http_4xx")
    api.tasks[black]["finished_at"] = api.tasks[green]["finished_at"] = 1_800_000_000.0


def finish_with(swarm: Swarm, api: FakeApi, task: dict[str, Any] | None = None, **outcome: Any) -> str:
    """Finish a job of one task with the given fields, and return its ID."""
    swarm("submit", "http://site/", "-e", "title=h1::text")
    (view,) = api.tasks.values()
    manifest = Manifest(
        task=view["id"], worker=WORKER, kind="scrape", outcomes=(UrlOutcome("http://site/", **outcome),)
    )
    view |= {"status": "completed", "result": api.store(encode_manifest(manifest)).cid, **(task or {})}
    return str(view["job"])


@pytest.fixture
def car(swarm: Swarm, api: FakeApi) -> Car:
    """The signed archive ``job.car``."""
    finish_shop(swarm, api)
    swarm("results", "-o", "job.car")
    return Car()


@pytest.mark.slow
def test_unsigned_archive_is_readable_but_does_not_verify(swarm: Swarm, car: Car) -> None:
    car.remove_signature()

    copied = swarm("results", "job.car", "-o", "copy.car")

    assert copied.code == 4
    assert "warning: the original archive is not signed" in copied.err
    assert swarm("results", "job.car", "--failed").out == swarm("results", "--failed").out
    assert "1 task failed; to see why, run: swarm results job.car --failed" in swarm("results", "job.car").err
    for arguments in ((), ("--signer", KEY)):
        verified = swarm("verify", "job.car", *arguments)
        assert (verified.code, verified.out) == (1, "")
        assert "job.car is complete but not signed" in verified.err


def test_verify_says_who_fetched_and_when_and_checks_the_signer(swarm: Swarm, car: Car) -> None:
    verified = swarm("verify", "job.car", "--signer", KEY)
    other = peer_id_from_seed(bytes(32))

    assert (verified.code, car.root) == (0, SHOP_CID)
    assert verified.out.splitlines()[-2:] == [
        f"worker     {WORKER}",
        "           2 results, 2027-01-15 08:00:00 to 2027-01-15 08:00:00 UTC",
    ]
    assert "pass --signer" in swarm("verify", "job.car").err
    rejected = swarm("verify", "job.car", "--signer", other)
    assert (rejected.code, rejected.err) == (1, f"error: job.car is signed by {KEY}, not by {other}\n")


@pytest.mark.parametrize(
    ("path", "old", "new", "message"),
    [
        ("rows.jsonl", b"Green", b"White", "was modified: rows.jsonl"),
        ("job.json", b'"tea"', b'"tee"', "the summary does not match its signature"),
        ("job.json", b'"v":1', b'"v":2', "has format version 2"),
        (TASKS, b"0xa1", b"0xb2", "the tasks are not those that the summary describes"),
        (TASKS, b"1800000000", b"1700000000", "the tasks are not those that the summary describes"),
        (TASKS, b'"position":2', b'"position":1', "is repeated or out of order"),
        (TASKS, b'["http://site/green"]', b"[]", "the tasks are not those that the summary describes"),
        (
            "results/0000000/manifests/01920000-0000-7000-8000-000000000000.json",
            b"200",
            b"404",
            "was modified: results",
        ),
    ],
)
def test_modified_file_is_detected(*, swarm: Swarm, car: Car, path: str, old: bytes, new: bytes, message: str) -> None:
    car.write(path, car.read(path).replace(old, new))

    verified = swarm("verify", "job.car", "--signer", KEY)

    assert (verified.code, verified.out) == (1, "")
    assert message in verified.err


def test_added_file_is_detected_and_never_extracted(swarm: Swarm, car: Car) -> None:
    car.write("results/0000000/content/..", b"outside")

    assert "was modified: results" in swarm("verify", "job.car").err
    assert swarm("results", "job.car", "--bodies", "pages").code == 4
    assert sorted(path.read_bytes() for path in Path("pages").iterdir()) == [b"<h1>Black</h1>", b"<h1>Green</h1>"]


def test_every_missing_block_is_named(swarm: Swarm, car: Car) -> None:
    swarm("results", "job.car", "-o", "clean.car")
    blocks = dict(read_car(Path("clean.car").read_bytes()))
    for cid in blocks.keys() - {car.root}:
        car.blocks = {other: block for other, block in blocks.items() if other != cid}
        car.save()

        verified = swarm("verify", "job.car")

        assert (verified.code, verified.err) == (1, f"error: job.car is incomplete: block {cid} is missing\n")


@pytest.mark.parametrize("command", [("results",), ("parse", "-e", "title=h1::text")])
def test_incomplete_archive_does_not_replace_an_output(swarm: Swarm, car: Car, command: tuple[str, ...]) -> None:
    cid = raw_cid(b'{"title": "Black"}\n')
    del car.blocks[cid]
    car.save()
    Path("rows.csv").write_text("earlier")

    result = swarm(*command, "job.car", "-o", "rows.csv")

    assert (result.code, result.err) == (1, f"error: job.car is incomplete: block {cid} is missing\n")
    assert Path("rows.csv").read_text() == "earlier"


BODY = b"<h1>Black</h1>"
HUGE = bytes(MAX_BLOCK_BYTES + 1)


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda data: data.replace(BODY, BODY.lower()), f"is damaged: block {raw_cid(BODY)} does not match its CID"),
        (lambda data: data[: data.index(BODY) + 3], f"is incomplete: it ends within block {raw_cid(BODY)}"),
        (lambda data: data[: data.index(BODY) + 20], f"is incomplete: no valid block follows block {raw_cid(BODY)}"),
        (lambda data: b"".join(encode_car([(raw_cid(HUGE), HUGE)])), f"is oversized: block {raw_cid(HUGE)} has"),
        (lambda data: b"".join(encode_car([(raw_cid(BODY), BODY)])), f"job archive: block {raw_cid(BODY)}"),
        (lambda data: b"", "is not a job archive: not a CARv1 file"),
    ],
)
def test_damaged_file_gives_no_rows(swarm: Swarm, car: Car, damage: Callable[[bytes], bytes], message: str) -> None:
    Path("job.car").write_bytes(damage(Path("job.car").read_bytes()))

    for command in ("results", "verify"):
        result = swarm(command, "job.car")

        assert (result.code, result.out) == (1, "")
        assert message in result.err


def wrap_in_v2(data: bytes, *, size_bytes: int | None = None) -> bytes:
    """Return a CARv2 with padding before its data, and an index after it."""
    header = bytes(16) + struct.pack("<QQQ", 60, size_bytes or len(data), 60 + len(data))
    return bytes.fromhex("0aa16776657273696f6e02") + header + bytes(9) + data + b"\x81\x08" + bytes(50)


@pytest.mark.parametrize("name", ["v2.car", "download"])
def test_car_v2_is_read_like_the_archive_in_it(swarm: Swarm, car: Car, name: str) -> None:
    Path(name).write_bytes(wrap_in_v2(Path("job.car").read_bytes()))

    verified = swarm("verify", name, "--signer", KEY)

    assert (verified.code, SHOP_CID in verified.out) == (0, True)
    assert [row["title"] for row in swarm("results", name).rows] == ["Green", "Black"]


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda data: wrap_in_v2(data)[:30], "it ends within its header"),
        (lambda data: wrap_in_v2(data)[:200], "its header declares more data than it has"),
        (lambda data: wrap_in_v2(data, size_bytes=2**64 - 1), "its header declares more data than it has"),
        (lambda data: wrap_in_v2(data, size_bytes=len(data) - 1), "it ends within block"),
        (lambda data: wrap_in_v2(data, size_bytes=5), "is not a job archive"),
    ],
)
def test_damaged_car_v2_gives_no_rows(swarm: Swarm, car: Car, damage: Callable[[bytes], bytes], message: str) -> None:
    Path("job.car").write_bytes(damage(Path("job.car").read_bytes()))

    result = swarm("results", "job.car")

    assert (result.code, result.out) == (1, "")
    assert message in result.err


@pytest.mark.parametrize(
    "command", [("results",), ("parse", "-e", "title=h1::text"), ("publish", "--yes"), ("verify",)]
)
def test_piped_archive_is_refused_with_advice(
    swarm: Swarm, car: Car, kubo: Kubo, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    data = Path("job.car").read_bytes()
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    os.mkfifo("fifo.car")
    reader, writer = os.pipe()
    os.write(writer, data[:512])
    os.close(writer)

    results = [swarm(*command, name, "--ipfs", kubo.multiaddr) for name in ("-", f"/dev/fd/{reader}", "fifo.car")]
    os.close(reader)

    for result in results:
        assert (result.code, result.out) == (2, "")
        assert "an archive cannot be read from a pipe" in result.err
        assert "save it to a file" in result.err


def test_path_in_place_of_a_cid_is_rejected(swarm: Swarm, api: FakeApi) -> None:
    """The archive is unsigned, so that it can be rewritten to be consistent."""
    finish_with(swarm, api, body=api.store(BODY))
    swarm("results", "-o", "job.car")
    car = Car()
    (line,) = car.read(TASKS).splitlines()
    task = json.loads(line)
    manifest = car.blocks[task["result"]].replace(raw_cid(BODY).encode(), b"../" + b"x" * 56)
    car.blocks[raw_cid(manifest)] = manifest
    changed = line.replace(task["result"].encode(), raw_cid(manifest).encode())
    digests = (extend_digest(NO_TASKS, [one]).hex().encode() for one in (line, changed))
    car.write(TASKS, changed + b"\n")
    car.remove_signature()
    car.write("job.json", car.read("job.json").replace(*digests))

    result = swarm("results", "job.car", "--bodies", "pages")

    assert result.code == 1
    assert "cannot save the body" in result.err
    assert "Incomplete:" in result.err
    assert not [*Path().rglob("xxx*")]


@pytest.mark.parametrize("command", [("results",), ("parse", "-e", "title=h1::text")])
@pytest.mark.parametrize("reason", sorted(DISCARDED))
def test_archive_with_a_discarded_page_is_readable(
    swarm: Swarm, api: FakeApi, command: tuple[str, ...], reason: str
) -> None:
    finish_shop(swarm, api)
    next(iter(api.tasks.values()))["reason"] = reason
    swarm("results", "-o", "job.car")

    result = swarm(*command, "job.car")

    assert (result.code, [row["title"] for row in result.rows]) == (4, ["Black"])


def test_cancelled_tasks_and_skipped_pages_are_reported(swarm: Swarm, api: FakeApi, kubo: Kubo) -> None:
    finish_shop(swarm, api)
    [*api.tasks.values()][-1]["status"] = "cancelled"
    publish = ("publish", "--yes", "--ipfs", kubo.multiaddr)
    swarm("results", "-o", "job.car")
    car = Car()
    summary = json.loads(car.read("job.json"))["data"]
    summary["job"]["crawl"] = {"rules": {"start": ["http://site/"]}, "left_out": {"max_pages": 5, "scope": 7}}
    car.write("job.json", encode(sign_summary(SEED, SignedSummary(msgspec.Raw(encode(summary))))) + b"\n")
    warning = "warning: the job may lack pages:\n  1 task cancelled\n"

    assert warning in swarm(*publish, summary["job"]["id"]).err
    for command in (("results",), ("parse", "-e", "title=h1::text"), ("verify",), publish):
        result = swarm(*command, "job.car")

        assert result.code == (4 if command[0] in ("results", "parse") else 0)
        assert result.err.count(f"{warning}  5 URLs: over the page limit\n") == 1
        assert "scope" not in result.err


def trace_peak(call: Callable[[], T]) -> tuple[T, int]:
    """Return a call's result and its peak memory in bytes."""
    tracemalloc.start()
    try:
        return call(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_task_list_of_short_lines_is_rejected_in_little_memory(swarm: Swarm, car: Car) -> None:
    lines = b"{}\n" * 300_000
    car.write(TASKS, lines)
    swarm("results", "job.car")  # imports the modules

    result, peak_bytes = trace_peak(lambda: swarm("results", "job.car"))

    assert "must have 1000 tasks" in result.err
    assert peak_bytes < 8 * len(lines)


MIB = 1024 * 1024
#: A row that fills one block.
LARGE_ROW = b'{"text": "tea"}'.ljust(MIB - 1) + b"\n"


def test_task_list_of_repeated_blocks_is_rejected(swarm: Swarm, car: Car) -> None:
    car.write(TASKS, LARGE_ROW * 12)

    result = swarm("results", "job.car")

    assert result.code == 1
    assert f"job.car is oversized: it repeats block {raw_cid(LARGE_ROW)}" in result.err


def test_task_with_a_long_line_is_rejected(swarm: Swarm, car: Car) -> None:
    car.write(TASKS, car.read(TASKS).replace(b"{", b"{" + b" " * 200_000, 1))

    assert f"block {car.find(TASKS)}: " in swarm("results", "job.car").err


@pytest.mark.parametrize(
    ("field", "command"),
    [
        ("records", ("results", "-o", "rows.csv")),
        ("records", ("verify",)),
        ("body", ("results", "-o", "pages.warc")),
        ("body", ("parse", "-e", "title=h1::text", "-o", "rows.csv")),
    ],
)
def test_result_of_repeated_blocks_is_rejected(
    swarm: Swarm, api: FakeApi, monkeypatch: pytest.MonkeyPatch, field: str, command: tuple[str, ...]
) -> None:
    finish_with(swarm, api, status=200, **{field: api.store(LARGE_ROW * 12)})
    with monkeypatch.context() as patch:
        patch.setattr("swarm.apps.crawler.outputs.car.repeats.MAX_REPEATED_BYTES", 12 * MIB)
        assert swarm("results", "-o", "job.car").code == 0

    result = swarm(*command, "job.car")

    assert (result.code, result.out, sorted(os.listdir())) == (1, "", ["job.car", "state"])
    assert f"is oversized: it repeats block {raw_cid(LARGE_ROW)}" in result.err


def test_rows_that_an_archive_would_reject_are_read_from_the_root_but_not_archived(swarm: Swarm, api: FakeApi) -> None:
    finish_with(swarm, api, records=api.store(LARGE_ROW * 12))

    assert [row["text"] for row in swarm("results").rows] == ["tea"] * 12
    assert "is oversized" in swarm("results", "-o", "job.car").err


def test_repeated_blocks_are_written_once(swarm: Swarm, api: FakeApi) -> None:
    finish_with(swarm, api, status=200, body=api.store(LARGE_ROW * 4))
    swarm("results", "-o", "job.car")

    assert swarm("results", "job.car", "-o", "copy.car").code == 0
    cids = [cid for cid, _ in read_car(Path("copy.car").read_bytes())]
    assert len(cids) == len(set(cids))
    assert Path("copy.car").read_bytes() == Path("job.car").read_bytes()
    assert swarm("results", "copy.car", "--bodies", "pages").code == 0
    assert [page.read_bytes() for page in Path("pages").iterdir()] == [LARGE_ROW * 4]


def forge_archive(swarm: Swarm, api: FakeApi, records: bytes, *, copies: int = 1, **task_fields: Any) -> None:
    """Write an unsigned ``job.car`` of one task, whose URLs all have the same records. Its rows.jsonl is stale."""
    finish_with(swarm, api)
    swarm("results", "-o", "job.car")
    car = Car()
    (line,) = car.read(TASKS).splitlines()
    task = json.loads(line)
    outcomes = (UrlOutcome("http://site/", status=200, records=api.store(records)),) * copies
    manifest = api.store(encode_manifest(Manifest(task=task["task"], worker=WORKER, kind="scrape", outcomes=outcomes)))
    car.blocks |= api.blocks
    changed = json.dumps(task | {"result": manifest.cid, "urls": ["http://site/"] * copies} | task_fields).encode()
    digests = (extend_digest(NO_TASKS, [one]).hex().encode() for one in (line, changed))
    car.write(TASKS, changed + b"\n")
    car.remove_signature()
    car.write("job.json", car.read("job.json").replace(*digests))


def nest(depth: int) -> bytes:
    return b'{"markdown":' * depth + b"1" + b"}" * depth


@pytest.mark.parametrize(
    ("make_records", "fields", "message"),
    [
        (lambda: b"{}\n" * 3 * MIB, {}, "is oversized: it repeats the rows of block"),
        (lambda: b"{}\r" * 3 * MIB, {}, "is oversized: it repeats the rows of block"),
        (lambda: b"{}\n" * 5_000, {"meta": {"note": "t" * 100_000}}, "100,011 bytes of meta in 5,000 rows"),
        (lambda: nest(900), {}, "nested too deeply"),
        (lambda: b"{}", {"meta": json.loads(nest(300))}, "nested too deeply"),
    ],
)
def test_rows_that_no_job_produces_are_rejected(
    swarm: Swarm, api: FakeApi, make_records: Callable[[], bytes], fields: dict[str, Any], message: str
) -> None:
    forge_archive(swarm, api, make_records(), **fields)

    for command in (("verify",), ("results",), ("results", "-o", "rows.csv"), ("results", "-o", "copy.car")):
        result = swarm(*command, "job.car")

        assert (result.code, result.out, sorted(os.listdir())) == (1, "", ["job.car", "state"])
        assert message in result.err


@pytest.mark.parametrize(("rows", "copies"), [(MAX_RECORDS, 3), (MAX_RECORDS + 1, 1)])
def test_full_pages_that_repeat_and_larger_results_of_plugins_are_read(
    swarm: Swarm, api: FakeApi, rows: int, copies: int
) -> None:
    forge_archive(swarm, api, b'{"a":1}\n' * rows, copies=copies, meta={"note": "t" * 4_080})

    with contextlib.closing(CarFile("job.car")) as file, connect_archive(Archive("", file.root, file.get)) as client:
        (result,) = client.results("job")

    assert len(result.records) == rows * copies
    assert measure_result(result) > sum(map(sys.getsizeof, result.records))


@pytest.mark.parametrize("output", ["r.jsonl", "r.json", "r.csv", "r.db", "r.parquet", "r.md", "md/", "copy.car"])
def test_deepest_row_that_a_worker_can_encode_is_read(swarm: Swarm, api: FakeApi, output: str) -> None:
    forge_archive(swarm, api, orjson.dumps(orjson.loads(nest(254))))

    assert swarm("results", "job.car", "-o", output).code == 0
    assert Path(output).exists()


@pytest.mark.parametrize("output", ["md/", "pages.md"])
def test_markdown_field_of_another_type_is_written_as_json(swarm: Swarm, api: FakeApi, output: str) -> None:
    forge_archive(swarm, api, b'{"markdown": [5, "tea"]}')

    assert swarm("results", "job.car", "-o", output).code == 0
    (page,) = Path().rglob("*.md")
    assert page.read_text().endswith('---\n\n[5,"tea"]\n')


def test_file_that_is_larger_than_declared_is_not_read(swarm: Swarm, api: FakeApi) -> None:
    cid = api.store(LARGE_ROW * 2).cid
    finish_with(swarm, api, records=ContentRef(cid, 100))

    assert f"{cid} has {2 * MIB} bytes; the limit is 100" in swarm("results").err


@pytest.mark.slow
@pytest.mark.parametrize("method", ["results", "results_together", "pages"])
def test_large_results_are_read_in_bounded_memory(
    swarm: Swarm, api: FakeApi, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    monkeypatch.setattr("swarm.client.content.BATCH_BYTES", MIB // 4)
    monkeypatch.setattr("swarm.client.content.PREFETCH_BYTES", MIB)
    swarm("submit", *(f"http://site/{number}" for number in range(50)), "-e", "text=p::text")
    for task in api.tasks:
        api.finish(task, {"text": "t" * 400_000}, body=b"tea")
    swarm("results", "-o", "job.car")
    file = CarFile("job.car")

    def measure_rows() -> list[int]:
        with connect_archive(Archive("job.car", file.root, file.get)) as client:
            items = getattr(client, method)("job")
            items = items if method == "results" else chain.from_iterable(items)
            return [len(getattr(item, "result", item).records[0]["text"]) for item in items]

    sizes, peak_bytes = trace_peak(measure_rows)
    file.close()

    assert sizes == [400_000] * 50
    assert peak_bytes < sum(sizes) / 2


def test_job_with_a_lost_page_is_not_archived(swarm: Swarm, api: FakeApi) -> None:
    finish_shop(swarm, api)
    del api.blocks[raw_cid(BODY)]

    result = swarm("results", "-o", "job.car")

    assert result.code == 1
    assert f"cannot read {raw_cid(BODY)} of task" in result.err
    assert os.listdir() == ["state"]


def test_unreadable_rows_are_reported_by_every_command(swarm: Swarm, api: FakeApi, kubo: Kubo) -> None:
    finish_with(swarm, api, records=api.store(b"[1]\n"), body=api.store(BODY))
    publish = ("publish", "job.car", "--yes", "--ipfs", kubo.multiaddr)
    parse = ("parse", "job.car", "-e", "title=h1::text")

    for command in (("results", "-o", "job.car"), ("results", "job.car"), ("verify", "job.car"), parse, publish):
        result = swarm(*command)

        assert (result.code, result.out) == (1, "")
        assert "is not a JSON object" in result.err


@pytest.mark.slow
def test_job_of_several_parts_keeps_its_order(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", *(f"http://site/{number}" for number in range(1_002)), "-e", "n=h1::text")
    for number, task in enumerate(api.tasks):
        if number in (0, 199, 200, 999, 1_000, 1_001):
            api.finish(task, {"n": number})
        else:
            api.fail(task, "timeout")
    swarm("results", "-o", "job.car")

    assert swarm("results", "job.car", "--failed").out == swarm("results", "--failed").out
    assert [json.loads(line)["n"] for line in Car().read("rows.jsonl").splitlines()] == [0, 199, 200, 999, 1_000, 1_001]
    assert "every block and the signature are valid" in swarm("verify", "job.car").err


@pytest.mark.slow
def test_large_directory_is_split(swarm: Swarm, api: FakeApi) -> None:
    swarm("submit", *(f"http://site/{number}" for number in range(42)), "-e", "n=h1::text")
    for task, view in api.tasks.items():
        refs = [api.store(f"{task}/{number}".encode()) for number in range(200)]
        outcomes = tuple(UrlOutcome("http://site/", body=refs.pop(), links=refs.pop()) for _ in range(100))
        manifest = encode_manifest(Manifest(task=task, worker=WORKER, kind="fetch", outcomes=outcomes))
        view |= {"status": "completed", "result": api.store(manifest).cid}
    swarm("results", "-o", "job.car")

    car = Car()
    groups = [parse_directory(car.read(f"results/0000000/content/{name}")) for name in ("0000000", "0000001")]
    assert {*groups[0], *groups[1]} == api.blocks.keys() - {view["result"] for view in api.tasks.values()}
    assert "every block and the signature are valid" in swarm("verify", "job.car").err


@pytest.mark.slow
def test_pages_are_freed_without_the_garbage_collector(swarm: Swarm, api: FakeApi) -> None:
    """The command collects rarely, so pages in reference cycles would add up to gigabytes."""
    swarm("submit", *(f"http://site/{number}" for number in range(10)), "-e", "n=h1::text")
    for task in api.tasks:
        api.finish(task, {"n": 1}, body=task.encode().ljust(1_000_000))
    swarm("results", "-o", "job.car")
    gc.disable()
    tracemalloc.start()
    try:
        assert swarm("results", "job.car", "-o", "copy.car").code == 0
        retained_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()

    assert retained_bytes < 5_000_000


def test_address_of_a_proxy_is_not_archived(swarm: Swarm, api: FakeApi) -> None:
    failure = {"status": "failed", "result": None, "detail": "cannot reach the proxy: proxy.example has no address"}
    finish_with(swarm, api, failure)
    swarm("results", "-o", "job.car")

    assert swarm("results", "job.car", "--failed").rows[0]["_detail"] == "cannot reach the proxy"


def respond(*headers: str, method: str = "GET") -> dict[str, Any]:
    return {"answers": (ResponseHead("http://site/", "\r\n".join(["HTTP/1.1 200 OK", *headers]), method),)}


@pytest.mark.parametrize("outcome", [{"sealed_head": b"encrypted"}, respond("Set-Cookie: id=hunter2")])
def test_result_with_cookies_is_never_archived(swarm: Swarm, api: FakeApi, outcome: dict[str, Any]) -> None:
    finish_with(swarm, api, **outcome)

    result = swarm("results", "-o", "job.car")

    assert (result.code, Path("job.car").exists()) == (1, False)
    assert "contains cookies" in result.err


@pytest.mark.parametrize(
    ("task", "outcome", "finding"),
    [
        ({"urls": ["http://site/?api_key=hunter2"]}, {}, "a URL contains 'api_key'"),
        ({"urls": ["http://site/a;jsessionid=hunter2"]}, {}, "a URL contains 'jsessionid'"),
        ({"urls": ["http://site/?next=%2F%3Ftoken%3Dhunter2"]}, {}, "a URL contains 'token'"),
        ({"urls": ["http://site/?PHPSESSID=hunter2"]}, {}, "a URL contains 'PHPSESSID'"),
        ({"urls": ["http://site/?user%5Bpassword%5D=hunter2"]}, {}, "a URL contains 'password'"),
        ({"urls": ["http://site/cb?code=hunter2"]}, {}, "a URL contains 'code'"),
        ({"urls": ["http://site/cb?a=1#auth_code=hunter2"]}, {}, "a URL contains 'auth_code'"),
        ({"urls": ["http://site/cb?jwt=hunter2"]}, {}, "a URL contains 'jwt'"),
        ({"urls": ["http://site/cb?login_otp=hunter2"]}, {}, "a URL contains 'login_otp'"),
        ({"meta": {"cookies": {"id": "hunter2"}}}, {}, "meta or an input column contains 'cookies'"),
        ({"meta": {"credentials": "hunter2"}}, {}, "meta or an input column contains 'credentials'"),
        ({"meta": {"note": "Authorization: Basic hunter2hunter2"}}, {}, "contains an access token"),
        ({}, {"final_url": "http://bob:hunter2@site/"}, "a URL contains 'credentials'"),
        ({"meta": {"_rows": [{"API key": "hunter2"}]}}, {}, "meta or an input column contains 'API key'"),
        ({"meta": {"_rows": [{"sku": "7", "customer": "hunter2"}]}}, {}, "do not get: 'customer', 'sku'"),
        ({"meta": {"note": "Bearer hunter2hunter2"}}, {}, "meta or an input column contains an access token"),
        ({"detail": "redirects to /?sig=hunter2"}, {}, "an error message contains 'sig'"),
        ({"requires": {"profile": "office"}}, {}, "a worker's profile"),
        ({}, respond("X-Auth-Token: hunter2"), "a response has the header 'X-Auth-Token'"),
        ({}, respond("Link: </2?access_token=hunter2>"), "a response header contains 'access_token'"),
        ({}, respond(method="POST"), "a request had a body"),
        ({}, {"detail": "cannot reach the proxy: hunter2 has no address"}, "the address of a proxy"),
        ({}, {"change": "gone", "records": ContentRef(raw_cid(b""), 0)}, "content from an earlier crawl"),
    ],
)
def test_possible_secret_stops_publishing(
    *, swarm: Swarm, api: FakeApi, kubo: Kubo, task: dict[str, Any], outcome: dict[str, Any], finding: str
) -> None:
    api.store(b"")
    job = finish_with(swarm, api, task, **outcome)

    result = swarm("publish", job, "--yes", "--ipfs", kubo.multiaddr)

    assert (result.code, result.out) == (2, "")
    assert finding in result.err
    assert "hunter2" not in result.err


def test_ordinary_codes_do_not_stop_publishing(swarm: Swarm, api: FakeApi, kubo: Kubo) -> None:
    url = "http://site/?code=DE&zip_code=1234567&barcode=4006381333931&hotpot=1&notp=1&key=price&pageToken=CiAKGjBp"
    job = finish_with(swarm, api, {"urls": [url], "meta": {"code": "TEA-00017"}})

    assert swarm("publish", job, "--yes", "--ipfs", kubo.multiaddr).code == 0


def test_publishing_needs_a_finished_job_and_confirmation(
    swarm: Swarm, api: FakeApi, kubo: Kubo, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    def list_pins() -> list[str]:
        return [cid for cid in kubo.call("pin/ls", type="recursive").json()["Keys"] if cid.startswith("bafy")]

    job = finish_with(swarm, api, {"status": "pending"}, **respond("Surrogate-Key: teas"))
    command = ("publish", job, "--ipfs", kubo.multiaddr)
    assert "has not finished" in swarm(*command, "--yes").err
    next(iter(api.tasks.values()))["status"] = "completed"
    assert "cannot ask for confirmation" in swarm(*command).err
    monkeypatch.setattr(sys, "stdin", Terminal("n\ny\n"))
    before = list_pins()

    assert (swarm(*command).code, list_pins()) == (130, before)
    assert swarm(*command).out.split() == [cid for cid in list_pins() if cid not in before] != []
