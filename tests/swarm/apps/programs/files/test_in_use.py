"""Files that this machine's processes hold, and other changes that must not be applied silently."""

import contextlib
import ctypes
import fcntl
import mmap
import os
import socket
import struct
import subprocess
import sys
import time

import pytest
from msgspec.structs import replace

from harness.scene import until
from harness.tied import tied
from swarm.apps.functions.holders import Hold, Holders, LsofSurvey
from swarm.apps.programs.files.kept import KeptFiles
from swarm.apps.programs.files.rules import build_layout
from swarm.apps.programs.files.tracking import Tracker
from swarm.apps.programs.files.versions import is_reusable, read_version
from swarm.apps.programs.receiving.returned_files import Returned
from swarm.apps.programs.receiving.withheld import describe_refused, describe_unshared
from swarm.apps.programs.resuming.records import identify
from swarm.content.file_uses import Use
from swarm.content.manifest import ContentRef, Relayed
from swarm.content.offered_files import CHANGED_LINK
from swarm.errors import SwarmError
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.file_archive import Action, Entry
from tests.swarm.apps.programs.files.test_returned import pack, receive
from tests.swarm.apps.programs.files.test_sending import Root

#: Some builds of Python lack this constant of Linux.
OFD_SETLK = 37


@pytest.fixture
def path(tmp_path, new_program, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    path = tmp_path / "data/a"
    path.parent.mkdir()
    path.write_text("old")
    return path


@contextlib.contextmanager
def hold_elsewhere(path, script):
    command = tied(["sh", "-c", f"{script}; echo; read line", path])
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield


def find_obstacle(path, entry):
    return Returned(None, "task", Relayed(inline=entry), build_layout([str(path.parent)])).find_obstacle(0)


@pytest.mark.parametrize("script", ["exec 3<>$0", "exec 3>>$0", "exec 3<$0; flock -s 3", "ln $0 $0.2; exec 3>>$0.2"])
@pytest.mark.parametrize("action", [Action.DELETE, Action.FILE])
def test_a_file_of_another_process_stays_until_that_has_closed_it(path, script, action):
    entry = pack(path, b"", action, b"old")
    with hold_elsewhere(path, script), pytest.raises(SwarmError, match="a process here has locked"):
        receive([entry], [path.parent])
    assert path.read_text() == "old"

    path.with_suffix(".2").unlink(missing_ok=True)
    receive([entry], [path.parent])
    assert not path.exists() or not path.read_text()


@pytest.mark.parametrize(("kind", "hold"), [(fcntl.F_RDLCK, Hold.SHARED_LOCK), (fcntl.F_WRLCK, Hold.EXCLUSIVE_LOCK)])
def test_the_lock_of_an_invisible_process_counts(path, kind, hold):
    """A descriptor on its way through a socket is in no process's table, like one of another user."""
    sender, receiver = socket.socketpair()
    with sender, receiver:
        with path.open("r+") as file:
            fcntl.fcntl(file, OFD_SETLK, struct.pack("hhqqi4x", kind, os.SEEK_SET, 0, 0, 0))
            socket.send_fds(sender, [b"."], [file.fileno()])
        until(lambda: Holders(time.monotonic_ns()).find(str(path)) is hold, "the lock")
        with pytest.raises(SwarmError, match="a process here has locked"):
            receive([pack(path, b"", Action.DELETE, b"old")], [path.parent])
    assert path.read_text() == "old"
    assert Holders(time.monotonic_ns()).find(str(path)) is Hold.NONE


@pytest.mark.lsof
def test_lsof_finds_a_writer(path):
    with path.open("a"):
        assert LsofSurvey().find(str(path), path.stat()) is Hold.STREAMING


@pytest.mark.parametrize(
    "read",
    [
        lambda path: Root().share(path.parent),
        lambda path: identify(bytes(path), 0),
        lambda path: describe_unshared(path, build_layout([str(path.parent)])),
    ],
)
def test_sending_or_recording_a_file_keeps_the_programs_lock(path, read):
    with path.open("r+") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        read(path)
        assert Hold.EXCLUSIVE_LOCK in Holders(time.monotonic_ns()).find(str(path))
    assert Holders(time.monotonic_ns()).find(str(path)) is Hold.NONE


def test_a_mapped_file_is_sent_again_for_each_map(path):
    tracker = Tracker(build_layout([str(path.parent)]))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        for number, content in enumerate([b"one", b"two", b"six"]):
            memory[:] = content
            assert str(path) in tracker.find_changes(number, ())
            assert content in Root().share(path.parent)


@pytest.mark.parametrize("map_keys", [range(3), [None] * 3], ids=["maps", "single calls"])
def test_a_mapping_that_replaces_another_of_the_same_size_is_noticed(path, tmp_path, map_keys):
    first, second, third = map_keys
    tracker = Tracker(build_layout([str(path.parent)]))
    other = tmp_path / "other"
    other.write_text("old")
    with other.open("r+b") as file, mmap.mmap(file.fileno(), 0):
        tracker.find_changes(first, ())
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        for map_key, content in [(second, b"one"), (third, b"two")]:
            memory[:] = content
            tracker.request_listing()  # as after a pause
            assert str(path) in tracker.find_changes(map_key, ())


def test_a_mapping_that_compiled_code_has_replaced_is_noticed(path, tmp_path):
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
    tracker = Tracker(build_layout([str(path.parent)]))
    other = tmp_path / "other"
    other.write_text("old")
    for mapped in (other, path):
        with mapped.open("r+b") as file:
            address = libc.mmap(None, 3, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file.fileno(), 0)
        try:
            for content in (b"one", b"two"):
                ctypes.memmove(address, content, 3)
                tracker.request_listing()  # as after a pause
                changes = tracker.find_changes(None, ())
        finally:
            libc.munmap(ctypes.c_void_p(address), ctypes.c_size_t(3))

    assert str(path) in changes


def test_resuming_compares_the_content_of_a_file_that_was_mapped(path):
    def describe(content):
        return replace(read_version(str(path)), is_recent=True, content=ContentRef(raw_cid(content), len(content)))

    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:] = b"one"
        first = describe(b"one")
        memory[:] = b"two"
        second = describe(b"two")
        assert not is_reusable(str(path), Use.READ, first)
    assert not is_reusable(str(path), Use.READ, first)
    assert is_reusable(str(path), Use.READ, second)


def test_a_worker_that_was_not_added_can_only_restrict_a_mode(path):
    path.chmod(0o664)
    receive([pack(path, b"old", old=b"old", mode=0o640, is_mode_chosen=True)], [path.parent])
    assert path.stat().st_mode & 0o777 == 0o640
    assert "gives others access" in find_obstacle(path, pack(path, b"old", old=b"old", is_mode_chosen=True)).cause


def test_rewriting_the_same_content_does_not_disturb_a_reader(path):
    with path.open():
        assert find_obstacle(path, pack(path, b"old", old=b"old")) is None


def test_no_option_is_advised_for_a_changed_link_or_a_pipe(path, monkeypatch):
    monkeypatch.chdir(path.parent)
    os.mkfifo("pipe")
    layout = build_layout([str(path.parent)])
    assert describe_refused(path, CHANGED_LINK, layout).remedy == "Change the link in the program."
    assert "still get help" in describe_refused(path.with_name("pipe"), "it is not a regular file", layout).remedy


def test_changing_one_of_several_hard_links_is_an_obstacle(path):
    os.link(path, path.with_name("b"))
    assert "hard links" in find_obstacle(path, pack(path, b"new", old=b"old")).cause


@pytest.mark.parametrize("is_forbidden", [True, 1, 2, 3])  # stored results have the numbers
def test_a_forbidden_change_is_never_applied(path, is_forbidden):
    entry = pack(path, b"", Action.DELETE, b"old", is_forbidden=is_forbidden)
    assert "arguments do not name" in find_obstacle(path, entry).cause
    with pytest.raises(SwarmError, match="arguments do not name"):
        receive([entry], [path.parent])
    assert path.read_text() == "old"


def test_a_snapshots_header_is_that_of_earlier_releases():
    assert Entry(b"/a", Action.FILE, 3, 4, 5).encode().hex() == "0000000f9bc4022f610003040500c000c2c2c0"


@pytest.mark.slow
def test_kept_copies_expire_although_no_later_program_keeps_one(path):
    directory = KeptFiles().directory
    os.utime(directory, (0, 0))
    program = "from swarm.multiprocessing import Pool\nwith Pool(1) as pool: pool.apply(int)"
    subprocess.run([sys.executable, "-c", program], cwd=path.parent, check=True)
    assert not os.path.exists(directory)
