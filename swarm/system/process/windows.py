"""The system calls of Windows. Only the modules of this package import this one, and only on Windows."""

# ruff: noqa: E402

from __future__ import annotations

import sys

assert sys.platform == "win32"  # noqa: S101 -- mypy skips the rest on other platforms

import contextlib
import ctypes
import functools
import msvcrt
import os
from collections.abc import Iterator
from typing import Any, Final

import ntsecuritycon
import pywintypes
import win32api
import win32con
import win32file
import win32job
import win32security
import winerror

#: A lock keeps other processes from reading its range, so it covers a byte far beyond the end of any file.
_LOCK_OFFSET_HIGH: Final = 0x4000_0000
#: Like root on Unix, these can read any file: the system, the administrators, and the alias of a file's owner.
_PRIVILEGED_SIDS: Final = ("S-1-5-18", "S-1-5-32-544", "S-1-3-4")
_ENABLE_VIRTUAL_TERMINAL_PROCESSING: Final = 4


@contextlib.contextmanager
def _translate_errors(path: os.PathLike[str] | str | None = None) -> Iterator[None]:
    """Raise the errors of pywin32 as ``OSError``."""
    try:
        yield
    except pywintypes.error as exc:
        raise OSError(None, exc.strerror, path and os.fspath(path), exc.winerror) from None


def _locate_lock() -> Any:
    position = pywintypes.OVERLAPPED()
    position.OffsetHigh = _LOCK_OFFSET_HIGH
    return position


def lock(descriptor: int, *, is_shared: bool, waits: bool) -> bool:
    """Lock a file until it is closed, and return False if another has the lock."""
    flags = 0 if is_shared else win32con.LOCKFILE_EXCLUSIVE_LOCK
    if not waits:
        flags |= win32con.LOCKFILE_FAIL_IMMEDIATELY
    try:
        with _translate_errors():
            win32file.LockFileEx(msvcrt.get_osfhandle(descriptor), flags, 1, 0, _locate_lock())
    except OSError as exc:
        if exc.winerror != winerror.ERROR_LOCK_VIOLATION:
            raise
        return False
    return True


def unlock(descriptor: int) -> None:
    with _translate_errors():
        win32file.UnlockFileEx(msvcrt.get_osfhandle(descriptor), 1, 0, _locate_lock())


@functools.cache
def _identify_user() -> str:
    token = win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32security.TOKEN_QUERY)
    sid, _ = win32security.GetTokenInformation(token, win32security.TokenUser)
    return str(win32security.ConvertSidToStringSid(sid))


def restrict_to_user(path: os.PathLike[str] | str) -> None:
    """Replace a path's access list, including inherited entries. A directory passes it on to its future files."""
    inheritance = "OICI" if os.path.isdir(path) else ""
    with _translate_errors(path):
        # In SDDL: a list that is protected from inheritance, and allows the system and the user full access.
        text = f"D:P(A;{inheritance};FA;;;SY)(A;{inheritance};FA;;;{_identify_user()})"
        security = win32security.ConvertStringSecurityDescriptorToSecurityDescriptor(
            text, win32security.SDDL_REVISION_1
        )
        win32security.SetFileSecurity(os.fspath(path), win32security.DACL_SECURITY_INFORMATION, security)


def is_restricted_to_user(path: os.PathLike[str]) -> bool:
    with _translate_errors(path):
        security = win32security.GetFileSecurity(os.fspath(path), win32security.DACL_SECURITY_INFORMATION)
        entries = security.GetSecurityDescriptorDacl()
        if entries is None:  # everyone has access, as on FAT
            return False
        trusted = (_identify_user(), *_PRIVILEGED_SIDS)
        for index in range(entries.GetAceCount()):
            (kind, _), *_, sid = entries.GetAce(index)
            if kind != ntsecuritycon.ACCESS_DENIED_ACE_TYPE and win32security.ConvertSidToStringSid(sid) not in trusted:
                return False
    return True


def enter_job(*, max_process_bytes: int | None = None) -> None:
    """Make this process's future descendants end with it, and optionally limit the memory of each."""
    with _translate_errors():
        job = win32job.CreateJobObject(None, "")
        limits = win32job.QueryInformationJobObject(job, win32job.JobObjectExtendedLimitInformation)
        flags = win32job.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE | win32job.JOB_OBJECT_LIMIT_DIE_ON_UNHANDLED_EXCEPTION
        if max_process_bytes is not None:
            flags |= win32job.JOB_OBJECT_LIMIT_PROCESS_MEMORY
            limits["ProcessMemoryLimit"] = max_process_bytes
        limits["BasicLimitInformation"]["LimitFlags"] = flags
        win32job.SetInformationJobObject(job, win32job.JobObjectExtendedLimitInformation, limits)
        win32job.AssignProcessToJobObject(job, win32api.GetCurrentProcess())
        job.Detach()  # closing it would end this process


def describe_errno(number: int) -> str:
    return ctypes.FormatError(number).rstrip(".") if number >= winerror.WSABASEERR else os.strerror(number)


def enable_escape_sequences(descriptor: int) -> bool:
    """Make a console interpret ANSI escape sequences, and return whether it does."""
    kernel = ctypes.windll.kernel32
    console = ctypes.c_void_p(msvcrt.get_osfhandle(descriptor))
    mode = ctypes.c_ulong()
    if not kernel.GetConsoleMode(console, ctypes.byref(mode)):
        return False
    return bool(kernel.SetConsoleMode(console, mode.value | _ENABLE_VIRTUAL_TERMINAL_PROCESSING))


def accept_ctrl_c() -> None:
    """Let this process and its future children receive Ctrl-C, which an ancestor may have disabled."""
    ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)


def send_ctrl_c(pid: int) -> bool:
    """Interrupt the processes on another's console, and return False if it has none. This process leaves its own."""
    kernel = ctypes.windll.kernel32
    kernel.FreeConsole()
    if not kernel.AttachConsole(pid):
        return False
    kernel.SetConsoleCtrlHandler(None, True)  # this process is on that console too
    return bool(kernel.GenerateConsoleCtrlEvent(win32con.CTRL_C_EVENT, 0))
