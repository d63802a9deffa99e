"""How this machine's processes hold a file. For those of other users, only root sees more than the locks.

Nothing here opens the file, because closing any descriptor releases all of a process's POSIX locks on it.
"""

from __future__ import annotations

import collections
import contextlib
import enum
import functools
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Final

from swarm.system.platform.files import read_fields
from swarm.system.process.reading import close_waiting

#: By default, a survey of all processes stays valid for this multiple of the time that it took.
_VALIDITY: Final = 20
_SHARED_MAPPING: Final = re.compile(rb" r([w-])[x-]s \S+ \S+ (\d+) +(/.*)")
_FLAGS: Final = re.compile(rb"flags:\s+(\d+)")
_LOCK: Final = re.compile(rb"lock:.* (READ|WRITE) ")
#: A line of ``/proc/locks``: the kind, the device and the inode.
_LISTED_LOCK: Final = re.compile(r"(?m)^\d+: (?:FLOCK|OFDLCK|POSIX) +\w+ +(READ|WRITE) \S+ (\w+):(\w+):(\d+) ")
#: Reading that file takes about 20 ms, and delays every process that wants a lock.
_LOCKS_VALID_NS: Final = 250_000_000
_LSOF_TIMEOUT_S: Final = 60


class Hold(enum.Flag):
    """The ways in which a file can be held."""

    NONE = 0
    #: It is open or mapped only for reading.
    READING = enum.auto()
    #: It is open as a log is: only for writing, or for appending.
    STREAMING = enum.auto()
    #: It is open as a database is, for both reading and writing.
    UPDATING = enum.auto()
    #: It is mapped for writing, so it can change without getting new times.
    MAPPED = enum.auto()
    SHARED_LOCK = enum.auto()
    EXCLUSIVE_LOCK = enum.auto()


class _ProcSurvey:
    """The files of some processes. Each match is confirmed when it is needed, so a closed file never counts."""

    def __init__(self, pids: Iterable[str]) -> None:
        #: The processes and their descriptors, by file name. Examining every file could hang on a dead mount.
        self._descriptors: Final[dict[str, list[tuple[str, str]]]] = collections.defaultdict(list)
        self._mappers: Final[dict[int, set[str]]] = collections.defaultdict(set)
        for pid in pids:
            with contextlib.suppress(OSError):  # it has ended, or belongs to another user
                self._add_process(pid)

    def find(self, path: str, status: os.stat_result) -> Hold:
        holds = Hold.NONE
        has_other_names = status.st_nlink > 1 and os.path.isfile(path)
        for name in self._descriptors if has_other_names else [os.path.basename(path)]:
            for pid, descriptor in self._descriptors.get(name, ()):
                with contextlib.suppress(OSError):
                    if os.path.samestat(os.stat(f"/proc/{pid}/fd/{descriptor}"), status):
                        holds |= _read_descriptor(pid, descriptor)
        for pid in self._mappers.get(status.st_ino, ()):
            with contextlib.suppress(OSError):
                for hold, inode, name in _iter_mappings(pid):
                    if inode == status.st_ino and (has_other_names or name == os.path.basename(path)):
                        holds |= hold
        if not holds & ~Hold.READING and status.st_ino in _list_locks(time.monotonic_ns() // _LOCKS_VALID_NS):
            locks = _list_locks(time.monotonic_ns()).get(status.st_ino, {})
            holds |= locks.get(_find_device(path), Hold.NONE)
        return holds

    def _add_process(self, pid: str) -> None:
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            try:
                target = os.readlink(f"/proc/{pid}/fd/{descriptor}")
            except FileNotFoundError:
                continue
            if target.startswith("/") and not target.startswith(("/dev/null", "/dev/pts/")):
                self._descriptors[os.path.basename(target)].append((pid, descriptor))
        for inode in _list_mapped(pid, b" ".join(read_fields(f"/proc/{pid}/stat"))):
            self._mappers[inode].add(pid)


class LsofSurvey:
    """The open files of the user, on a system without ``/proc``. Any file that is being updated may be mapped."""

    def __init__(self) -> None:
        self._holds: Final[dict[tuple[int, int], Hold]] = collections.defaultdict(lambda: Hold.NONE)
        command = [shutil.which("lsof") or "/usr/sbin/lsof", "-nPw", "-F0falDi", "-u", str(os.getuid())]
        try:
            output = subprocess.run(command, capture_output=True, timeout=_LSOF_TIMEOUT_S, check=False).stdout
        except subprocess.TimeoutExpired:
            raise OSError("lsof did not list the open files in time") from None
        accesses = {"w": Hold.STREAMING, "u": Hold.UPDATING | Hold.MAPPED}
        locks = {"r": Hold.SHARED_LOCK, "w": Hold.EXCLUSIVE_LOCK, "u": Hold.EXCLUSIVE_LOCK}
        for line in os.fsdecode(output).splitlines():
            fields = collections.defaultdict(str, {field[:1]: field[1:] for field in line.split("\0")})
            if fields["D"] and fields["i"].isdecimal():
                hold = accesses.get(fields["a"], Hold.READING) | locks.get(fields["l"].lower(), Hold.NONE)
                self._holds[int(fields["D"], 16), int(fields["i"])] |= hold

    def find(self, _path: str, status: os.stat_result) -> Hold:
        return self._holds.get((status.st_dev, status.st_ino), Hold.NONE)


_latest: Final = SimpleNamespace(survey=None, started_ns=-1, took_ns=0)


class Holders:
    """One look at this machine's processes. It sees every file that has been held since a monotonic time."""

    def __init__(self, since_ns: int, *, validity: int = _VALIDITY) -> None:
        self._validity: Final = validity
        self._since_ns: Final = since_ns

    def find(self, path: str) -> Hold:
        try:
            status = os.lstat(path)
        except OSError:
            return Hold.NONE
        return self._survey.find(path, status)

    @functools.cached_property
    def _survey(self) -> _ProcSurvey | LsofSurvey:
        close_waiting()
        now_ns = time.monotonic_ns()
        survey: _ProcSurvey | LsofSurvey = _latest.survey
        if _latest.started_ns < self._since_ns or now_ns > _latest.started_ns + (1 + self._validity) * _latest.took_ns:
            survey = (
                _ProcSurvey(filter(str.isdecimal, os.listdir("/proc"))) if sys.platform == "linux" else LsofSurvey()
            )
            vars(_latest).update(survey=survey, started_ns=now_ns, took_ns=time.monotonic_ns() - now_ns)
        return survey


@functools.lru_cache(maxsize=2)
def _list_locks(_time: int) -> dict[int, dict[str, Hold]]:
    """Return the locks of all users, by inode and device."""
    locks: dict[int, dict[str, Hold]] = {}
    with contextlib.suppress(OSError):  # some containers hide the file
        for kind, major, minor, inode in _LISTED_LOCK.findall(Path("/proc/locks").read_text()):
            devices = locks.setdefault(int(inode), collections.defaultdict(lambda: Hold.NONE))
            devices[f"{int(major, 16)}:{int(minor, 16)}"] |= Hold.SHARED_LOCK if kind == "READ" else Hold.EXCLUSIVE_LOCK
    return locks


def _find_device(path: str) -> str:
    """Return the device of a file's mount, which is not that of ``stat`` on Btrfs or an overlay."""
    try:
        descriptor = os.open(path, os.O_PATH)  # closing this kind releases no lock
    except OSError:
        return ""
    try:
        (mount,) = re.findall(r"mnt_id:\s+(\d+)", Path(f"/proc/self/fdinfo/{descriptor}").read_text())
    finally:
        os.close(descriptor)
    return "".join(re.findall(rf"(?m)^{mount} \d+ (\S+)", Path("/proc/self/mountinfo").read_text(errors="replace")))


def _read_descriptor(pid: str, descriptor: str) -> Hold:
    text = Path(f"/proc/{pid}/fdinfo/{descriptor}").read_bytes()
    flags = int(_FLAGS.findall(text)[0], 8)
    holds = Hold.READING
    if flags & (os.O_WRONLY | os.O_APPEND):
        holds = Hold.STREAMING
    elif flags & os.O_RDWR:
        holds = Hold.UPDATING
    for kind in _LOCK.findall(text):
        holds |= Hold.SHARED_LOCK if kind == b"READ" else Hold.EXCLUSIVE_LOCK
    return holds


@functools.lru_cache(maxsize=2000)
def _list_mapped(pid: str, _status: bytes) -> set[int]:
    """Return the mapped inodes, which takes long. The status counts page faults, so using a new mapping changes it."""
    return {inode for _, inode, _ in _iter_mappings(pid)}


def _iter_mappings(pid: str) -> Iterator[tuple[Hold, int, str]]:
    """Yield the inode and name of each shared mapping. Its device is not that of ``stat`` on Btrfs or an overlay."""
    for access, inode, path in _SHARED_MAPPING.findall(Path(f"/proc/{pid}/maps").read_bytes()):
        yield Hold.MAPPED if access == b"w" else Hold.READING, int(inode), os.fsdecode(os.path.basename(path))
