"""Atomic renames, extended attributes, and what a process has read, written and mapped."""

from __future__ import annotations

import contextlib
import errno
import functools
import math
import os
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

if sys.platform != "win32":
    import fcntl

#: The counts of read and written bytes are within this much of ``/proc/self/io``.
COUNTERS_BYTES: Final = 64
_IS_LINUX: Final = sys.platform == "linux"
_AT_FDCWD: Final = -100
#: The flags of ``renameat2`` on Linux, and of ``renamex_np`` on macOS.
_RENAME_EXCHANGE: Final = 2
_RENAME_NOREPLACE: Final = 1 if _IS_LINUX else 4
_COPYFILE_ACL_AND_XATTR: Final = 5
_SHARED_MAPPING: Final = re.compile(rb" rw-s [^/\n]*(/.*)")
_MACOS_PATH_BYTES: Final = 1024
#: A recorder of files replaces the functions in modules' namespaces with slower wrappers, but not this one.
_open_for_reading: Final = functools.partial(os.open, flags=os.O_RDONLY)


def enlarge_pipe(descriptor: int, size_bytes: int) -> None:
    """Give a pipe a larger buffer, if the system allows it. Other descriptors are ignored."""
    if _IS_LINUX:
        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, size_bytes)


def exchange_paths(first: str, second: str) -> bool:
    """Swap two files atomically, or return False if their file system cannot do that."""
    return _rename(first, second, _RENAME_EXCHANGE)


def rename_exclusively(source: str, target: str) -> None:
    """Rename a file, or raise ``FileExistsError``."""
    if sys.platform == "win32":
        os.rename(source, target)  # it never replaces a file
        return
    if _rename(source, target, _RENAME_NOREPLACE):
        return
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:  # the target exists, or the file system has no hard links either
        if os.path.lexists(target):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), target) from None
        os.rename(source, target)
    else:
        os.unlink(source)


def _rename(source: str, target: str, flag: int) -> bool:
    old, new = os.fsencode(source), os.fsencode(target)
    if _IS_LINUX:
        code = _call_libc("renameat2", _AT_FDCWD, old, _AT_FDCWD, new, flag)
    else:
        code = _call_libc("renamex_np", old, new, flag)
    if code in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EPERM):  # EPERM may come from a seccomp filter
        return False
    if code:
        raise OSError(code, os.strerror(code), target)
    return True


def copy_extended_attributes(source: str, target: str) -> None:
    """Give a file the ACL and the extended attributes of another, or raise ``OSError``."""
    if not _IS_LINUX:
        code = _call_libc("copyfile", os.fsencode(source), os.fsencode(target), None, _COPYFILE_ACL_AND_XATTR)
        if code not in (0, errno.ENOTSUP):
            raise OSError(code, os.strerror(code), target)
        return
    names = _list_extended_attributes(source)
    for name in _list_extended_attributes(target) - names:  # it has inherited its directory's default ACL
        os.removexattr(target, name)
    for name in sorted(names, reverse=True):  # the ACL goes last, because it may forbid writing the others
        os.setxattr(target, name, os.getxattr(source, name))
    with contextlib.suppress(OSError):  # there is no label, or the policy chooses it
        os.setxattr(target, "security.selinux", os.getxattr(source, "security.selinux"))


def _list_extended_attributes(path: str) -> set[str]:
    """Return the names, apart from those that grant privileges or vouch for the content."""
    try:
        return {name for name in os.listxattr(path) if not name.startswith("security.")}
    except OSError as exc:
        if exc.errno != errno.ENOTSUP:
            raise
        return set()


def _call_libc(name: str, *arguments: int | bytes | None) -> int:
    """Call a function, and return its error number or 0."""
    import ctypes

    function = getattr(ctypes.CDLL(None, use_errno=True), name, None)
    if function is None:
        return errno.ENOSYS
    return ctypes.get_errno() if function(*arguments) else 0


@contextlib.contextmanager
def open_write_counter() -> Iterator[Callable[[], int | None]]:
    """Yield a function that counts the bytes that this process and its finished children have written, if it can."""
    try:
        descriptor = os.open("/proc/self/io", os.O_RDONLY)
    except OSError:
        descriptor = None
    if descriptor is None:
        yield lambda: None
        return
    try:
        yield lambda: int(os.pread(descriptor, 64, 0).split()[3]) or None  # an emulated kernel always says 0
    finally:
        os.close(descriptor)


def count_written_bytes() -> float:
    """Count what this process and its finished children have written.

    If the system does not tell, the result is NaN, which equals no other count.
    """
    return _read_counter(3)


def count_read_bytes() -> float:
    """Count what they have read, in the same way. Each count adds ``COUNTERS_BYTES`` to the next."""
    return _read_counter(1)


def _read_counter(index: int) -> float:
    try:
        data = os.pread(_open_counters(os.getpid()), COUNTERS_BYTES, 0)
    except (FileNotFoundError, PermissionError):
        return math.nan
    except OSError:
        data = b""
    if not data.startswith(b"rchar:"):  # a call has closed the descriptor, and may have opened another file
        _open_counters.cache_clear()
        return math.nan
    return int(data.split()[index])


@functools.cache
def _open_counters(_pid: int) -> int:
    """Return a descriptor that stays open, because opening it takes much longer than reading it."""
    return _open_for_reading("/proc/self/io")


def read_umask() -> int:
    """Return the umask. Only Linux tells without changing it for a moment, which affects other threads."""
    with contextlib.suppress(OSError, ValueError):
        fields = read_fields("/proc/self/status")
        return int(fields[fields.index(b"Umask:") + 1], 8)
    umask = os.umask(0o077)
    os.umask(umask)
    return umask


def find_descriptor_path(descriptor: int) -> str:
    if sys.platform == "darwin":
        return os.fsdecode(fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(_MACOS_PATH_BYTES)).partition(b"\0")[0])
    return os.readlink(f"/proc/self/fd/{descriptor}")


def list_shared_mappings() -> frozenset[str]:
    """Return the paths of the files that this process can change through its memory. Only Linux tells.

    This takes up to a few milliseconds, depending on the number of loaded libraries.
    """
    try:
        table = Path("/proc/self/maps").read_bytes()
    except OSError:
        return frozenset()
    return frozenset(map(os.fsdecode, _SHARED_MAPPING.findall(table)))


def count_mapped_pages() -> int:
    """Return the size of the address space without the private data.

    This is a cheap sign that the mappings have changed, but it stays the same if one replaces another of its size.
    """
    try:
        pages = read_fields("/proc/self/statm")
    except OSError:
        return 0
    return int(pages[0]) - int(pages[5])


def read_fields(path: str) -> list[bytes]:
    """Return the words of a small file in ``/proc``. No recorder sees this."""
    descriptor = _open_for_reading(path)  # a call could close one that stayed open
    try:
        return os.read(descriptor, 4096).split()
    finally:
        os.close(descriptor)


def count_pending_c_output() -> int | None:
    """Return the bytes in the buffer of C's ``stdout``, or None if no C library is known to have printed."""
    libc, stdout = _open_c_stdout()
    # The first write allocates the buffer. An unbuffered stream has a single byte from the start.
    if not hasattr(libc, "__fbufsize") or libc.__fbufsize(stdout) <= 1:
        return None
    return int(libc.__fpending(stdout))


def line_buffer_c_stdout() -> Callable[[], object]:
    """Make C libraries write each line at once, even to a pipe. Return a function that flushes unfinished lines."""
    libc, stdout = _open_c_stdout()
    if libc is None:
        return lambda: None

    import ctypes

    line_buffered = 1  # _IOLBF
    libc.setvbuf(stdout, None, line_buffered, ctypes.c_size_t(0))
    return functools.partial(libc.fflush, stdout)


@functools.cache
def _open_c_stdout() -> tuple[Any, Any]:
    try:
        import ctypes

        libc = ctypes.CDLL(None)
        return libc, ctypes.c_void_p.in_dll(libc, "__stdoutp" if sys.platform == "darwin" else "stdout")
    except (ImportError, OSError, ValueError):  # this Python is static, or was built without libffi
        return None, None


def is_empty_directory(path: bytes | os.PathLike[str]) -> bool:
    """Return whether a directory exists, and has no entries."""
    try:
        return not os.listdir(path)
    except OSError:
        return False
