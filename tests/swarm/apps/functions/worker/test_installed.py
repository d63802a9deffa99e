"""The unpacking of installed packages, which come from a requester."""

import gzip
import os

import msgspec
import pytest

from swarm.apps.functions.worker.installed import Unpacked, unpack
from swarm.content.installed import INSTALLATION_FILE, Entry, Installation, Kind, read_installation
from swarm.content.machines import Machine, describe_machine, find_glibc
from swarm.errors import MalformedInput

MACHINE = Machine("x86_64", 3, 31)
INSTALLATION = Installation(machine=MACHINE, size_bytes=100_000, mounts=("/env",))


def file(path, content=b"x", **fields):
    return Entry(path.encode(), Kind.FILE, len(content), **fields).encode() + content


def link(path, target):
    return Entry(path.encode(), Kind.LINK, target=os.fsencode(target)).encode()


def unpack_members(directory, *members):
    (directory / "archive").write_bytes(b"".join(map(gzip.compress, members)))
    unpack(directory / "archive", Unpacked(INSTALLATION, directory / "tree"), lambda _: None)
    return directory / "tree/env"


def test_packages_keep_their_links_modes_and_times(tmp_path):
    tree = unpack_members(
        tmp_path,
        link("/env/bin/python", "python3"),
        file("/env/bin/python3", b"ELF", is_executable=True, modified_ns=5),
    )

    assert os.readlink(tree / "bin/python") == "python3"
    assert (tree / "bin/python").read_bytes() == b"ELF"
    assert os.access(tree / "bin/python3", os.X_OK)
    assert (tree / "bin/python3").stat().st_mtime_ns == 5


@pytest.mark.parametrize(
    "build",
    [
        lambda outside: link("/env/lib", outside) + file("/env/lib/new"),
        lambda outside: link("/env/lib", outside) + link("/env/lib/new", "x"),
        lambda outside: link("/env/a", outside / "owned") + file("/env/a"),
        lambda outside: link("/env", outside),
        lambda _: file("/env/../../outside/new"),
        lambda _: file("outside/new"),
        lambda _: file("/swarm/new"),
        lambda _: file("/env/large", bytes(200_000)),
        lambda _: file("/env/short", b"12345")[:-2],
        lambda _: b"\xff" * 100,
    ],
)
def test_an_archive_cannot_reach_the_workers_files(tmp_path, build):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "owned").write_text("mine")

    with pytest.raises((MalformedInput, FileExistsError)):
        unpack_members(tmp_path, build(outside))

    assert {path.name: path.read_text() for path in outside.iterdir()} == {"owned": "mine"}


def test_links_cannot_fill_the_workers_memory(tmp_path):
    (tmp_path / "archive").write_bytes(gzip.compress(link("/env/a", "x" * 16_000) * 2100, 1))
    unpacked = Unpacked(msgspec.structs.replace(INSTALLATION, size_bytes=10**10), tmp_path / "tree")

    with pytest.raises(MalformedInput, match="too many links"):
        unpack(tmp_path / "archive", unpacked, lambda _: None)


@pytest.mark.parametrize(
    "fields",
    [
        {"mounts": ("/",)},
        {"mounts": ("/env", "/env/link")},
        {"mounts": ("/env/../home",)},
        {"mounts": ("/proc/self",)},
        {"python": "--help"},
        {"variables": {"-S": "x"}},
        {"variables": {"A": "\0"}},
    ],
)
def test_an_invalid_installation_is_refused(tmp_path, fields):
    (tmp_path / INSTALLATION_FILE).write_bytes(msgspec.structs.replace(INSTALLATION, **fields).encode())

    with pytest.raises(MalformedInput):
        read_installation(tmp_path)


@pytest.mark.parametrize(
    ("needed", "lack"),
    [
        (Machine("x86_64", 1, 17), None),
        (MACHINE, None),
        (Machine("aarch64", 1, 17), "it was compiled for aarch64, but the worker has x86_64"),
        (Machine("x86_64", 4, 17), "it may need a processor of level x86-64-v4, but the worker has v3"),
        (Machine("x86_64", 1, 34), "it needs glibc 2.34, but the worker has 2.31"),
    ],
)
def test_a_worker_says_why_compiled_code_does_not_fit(needed, lack):
    assert MACHINE.describe_lack(needed) == lack


def test_the_needed_c_library_is_read_from_the_files():
    assert find_glibc(b"\0GLIBC_2.2.5\0GLIBC_2.34\0GLIBC_2.4\0GLIBCXX_3.4.99\0") == 34
    assert f"glibc 2.{describe_machine().glibc}" == os.confstr("CS_GNU_LIBC_VERSION")
