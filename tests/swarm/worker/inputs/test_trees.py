"""Directories as inputs, from their archive to the worker's cache."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from swarm.errors import UnsupportedValue
from swarm.executors.base import TaskFailed
from swarm.ipfs.trees import MAX_DEPTH, TreeArchive
from tests.swarm.worker.inputs.harness import Worker, generate

NOT_UTF_8 = os.fsdecode(b"caf\xe9")
LONG = "d" * 200


@pytest.fixture
def source(tmp_path: Path) -> Path:
    source = tmp_path / "source"
    for name in ("empty", "a/b", "a.b", f"{LONG}/{LONG}"):
        (source / name).mkdir(parents=True)
    files = {"a/b/large": generate(2), "a/none": b"", NOT_UTF_8: b"x" * 512, f"{LONG}/{LONG}/f": b"deep", "run": b"#!"}
    for name, data in files.items():
        (source / name).write_bytes(data)
    (source / "run").chmod(0o755)
    return source


def pack(directory: Path) -> bytes:
    archive = TreeArchive(directory)
    return archive.read(0, archive.size_bytes)


def describe(directory: Path) -> dict[Path, tuple[bytes, bool] | None]:
    return {
        path.relative_to(directory): None if path.is_dir() else (path.read_bytes(), bool(path.stat().st_mode & 0o100))
        for path in directory.rglob("*")
    }


def test_equal_trees_have_one_archive_that_tar_reads(tmp_path: Path, source: Path) -> None:
    copy = tmp_path / "copy"
    copy.mkdir()
    subprocess.run(["tar", "-x", "-C", copy], input=pack(source), check=True, capture_output=True)
    assert describe(copy) == describe(source)
    (copy / "a/none").chmod(0o600)
    assert pack(copy) == pack(source)


def test_any_range_of_an_archive_can_be_read(source: Path) -> None:
    (source / "a/b/large").write_bytes(bytes(range(256)) * 5)
    archive, whole, rng = TreeArchive(source), pack(source), random.Random(1)
    for _ in range(500):
        offset, size_bytes = rng.randrange(len(whole) + 10), rng.randrange(3000)
        assert archive.read(offset, size_bytes) == whole[offset : offset + size_bytes]
    assert not archive.has_changed()
    (source / "empty/new").touch()
    assert archive.has_changed()


def test_links_are_followed(tmp_path: Path, source: Path) -> None:
    (source / "file").symlink_to("run")
    (source / "directory").symlink_to(source / "a")
    assert pack(source) == pack(shutil.copytree(source, tmp_path / "copy"))


@pytest.mark.parametrize(
    ("create", "message"),
    [
        (lambda path: path.symlink_to("absent"), "cannot follow the link .*odd"),
        (lambda path: path.symlink_to(".."), "odd links to a directory"),
        (os.mkfifo, "odd is not a regular file"),
        (lambda path: path.joinpath(*"x" * MAX_DEPTH).mkdir(parents=True), "too long or too deep"),
    ],
)
def test_member_that_cannot_be_sent_is_an_error(source: Path, create: Callable[[Path], None], message: str) -> None:
    create(source / "a/odd")
    with pytest.raises(UnsupportedValue, match=message):
        TreeArchive(source)


async def test_directory_is_unpacked_once_and_is_read_only(tmp_path: Path, source: Path) -> None:
    worker, data = Worker(tmp_path / "cache"), pack(source)
    async with worker.open(data, "photos", is_directory=True) as path:
        assert (path.name, describe(path)) == ("photos", describe(source))
        assert not any(member.stat().st_mode & 0o222 for member in (path, *path.rglob("*")))
        status = (path / "run").stat()
    async with worker.open(data, "other", is_directory=True) as path:
        assert (path.name, (path / "run").stat().st_ctime_ns) == ("other", status.st_ctime_ns)
    assert worker.cache.total_bytes > 2 * len(data)

    await worker.cache.evict(1)
    assert (worker.cache.total_bytes, os.listdir(tmp_path / "cache")) == (0, [])


async def test_modified_directory_fails_the_call_and_is_repaired(tmp_path: Path, source: Path) -> None:
    worker, data = Worker(tmp_path / "cache"), pack(source)

    async def overwrite() -> None:
        async with worker.open(data, is_directory=True) as path:
            (path / "run").chmod(0o700)
            (path / "run").write_bytes(b"!!")

    with pytest.raises(TaskFailed, match="input_modified"):
        await overwrite()
    for user in (worker, Worker(tmp_path / "cache")):
        async with user.open(data, is_directory=True) as path:
            assert describe(path) == describe(source)


async def test_directory_must_fit_beside_its_archive(tmp_path: Path, source: Path) -> None:
    data = pack(source)
    with pytest.raises(TaskFailed, match=r"input_too_large: .*--max-disk"):
        async with Worker(tmp_path / "cache", max_bytes=len(data) * 3 // 2).open(data, is_directory=True):
            pass


def header(name: str, kind: bytes = tarfile.REGTYPE, size: int = 0) -> bytes:
    info = tarfile.TarInfo(name)
    info.type, info.size, info.linkname = kind, size, "target"
    return info.tobuf(tarfile.GNU_FORMAT)


@pytest.mark.parametrize(
    ("members", "message"),
    [
        (header("../out"), "invalid path"),
        (header("a", tarfile.DIRTYPE) + header("a/../../out"), "invalid path"),
        (header("/out"), "invalid path"),
        (header("a", tarfile.SYMTYPE), "not a regular file"),
        (header("a", tarfile.LNKTYPE), "not a regular file"),
        (header("a", tarfile.CHRTYPE), "not a regular file"),
        (header("a", tarfile.GNUTYPE_SPARSE), "not a regular file"),
        (header("a", tarfile.XHDTYPE, 10**9), "not a regular file"),
        (header("a", tarfile.GNUTYPE_LONGNAME, 10**9), "a path of more than"),
        (header("a", size=10**9), "ends within a"),
        (header("a", size=-512), "negative size"),
        (header("a") + header("a"), "repeated"),
        (header("a") + header("a/b"), "out of order"),
        (b"not an archive", "not the archive"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_invalid_archive_is_rejected_before_anything_is_written(
    tmp_path: Path, members: bytes, message: str
) -> None:
    with pytest.raises(TaskFailed, match=f"input_unavailable: .*{message}") as error:
        async with Worker(tmp_path).open(members + bytes(1024), is_directory=True):
            pass
    assert not error.value.retryable
    assert not list(await trio.Path(tmp_path).glob("*/trees"))
