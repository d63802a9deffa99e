"""Linux-specific system calls, with fallbacks for macOS, and for Windows if a worker calls them.

All other modules use only POSIX. ``portable`` has the POSIX calls that a worker needs and Windows lacks.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import math
import mmap
import os
import re
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

if sys.platform == "win32":
    import psutil
else:
    import fcntl
    import resource

#: The counts of read and written bytes are within this much of ``/proc/self/io``.
COUNTERS_BYTES: Final = 64
_IS_LINUX: Final = sys.platform == "linux"
#: Linux accepts one unprivileged change to an autogroup per this interval, across the whole system.
AUTOGROUP_INTERVAL_S: Final = 0.1
#: A shell, and bubblewrap, add the number of a fatal signal to this.
SIGNAL_BASE: Final = 128
_PARENT_CHECK_INTERVAL_S: Final = 0.2
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_LINUX_TCP_NOTSENT_LOWAT: Final = 25
_AT_FDCWD: Final = -100
#: The flags of ``renameat2`` on Linux, and of ``renamex_np`` on macOS.
_RENAME_EXCHANGE: Final = 2
_RENAME_NOREPLACE: Final = 1 if _IS_LINUX else 4
_COPYFILE_ACL_AND_XATTR: Final = 5
_REUSED_BLOCK_BYTES: Final = 16 * 1024 * 1024
#: Grid Engine, PBS and LSF give a batch job its number of cores in these variables.
_CORE_VARIABLES: Final = ("NSLOTS", "NCPUS", "LSB_DJOB_NUMPROC")
#: The unit of Slurm's variables for memory.
_MIB: Final = 1024 * 1024
_PF_FORKNOEXEC: Final = 0x40
_SHARED_MAPPING: Final = re.compile(rb" rw-s [^/\n]*(/.*)")
_MACOS_PATH_BYTES: Final = 1024
#: A recorder of files replaces the functions in modules' namespaces with slower wrappers, but not this one.
_open_for_reading: Final = functools.partial(os.open, flags=os.O_RDONLY)
_IMPORTED_NS: Final = time.time_ns()


def boottime() -> float:
    """Return the seconds since boot, unaffected by changes to the system time.

    Unlike ``time.monotonic``, this includes time spent suspended. A laptop that wakes up must not continue tasks that
    have since been reassigned.
    """
    if sys.platform == "win32":
        return time.monotonic()  # it keeps running during sleep
    # On macOS, CLOCK_MONOTONIC keeps running during sleep.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


@functools.cache
def read_start_time_ns() -> int:
    """Return the Unix time at which this process started, or a little less. Elsewhere than on Linux, it is a guess."""
    try:
        ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
    except OSError:
        return _IMPORTED_NS
    return time.time_ns() - int((boottime() - ticks / os.sysconf("SC_CLK_TCK")) * 1e9)


def identify_boot() -> str:
    """Return a text that differs between running hosts and containers, whatever their names. It is empty on macOS."""
    try:
        return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()} {os.readlink('/proc/self/ns/uts')}"
    except OSError:
        return ""


def count_cores() -> int:
    """Return the number of cores that this process may use, given its CPU affinity, its quota and its batch job."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return math.ceil(min(filter(None, (cores, read_cpu_quota(), read_allocated_cores(os.environ)))))


def read_allocated_cores(environment: Mapping[str, str]) -> int | None:
    """Return the cores that a batch scheduler has allocated to this process. Many clusters do not enforce that."""
    if cores := _read_count(environment, "SLURM_CPUS_PER_TASK"):
        return cores
    if cores := _read_count(environment, "SLURM_CPUS_ON_NODE"):
        return max(1, cores // _count_slurm_tasks(environment))
    return next(filter(None, (_read_count(environment, name) for name in _CORE_VARIABLES)), None)


def read_allocated_memory(environment: Mapping[str, str]) -> int | None:
    """Return the bytes of memory that Slurm has allocated to this process."""
    if size_mib := _read_count(environment, "SLURM_MEM_PER_NODE"):
        return size_mib * _MIB // _count_slurm_tasks(environment)
    if size_mib := _read_count(environment, "SLURM_MEM_PER_CPU"):
        return size_mib * _MIB * (read_allocated_cores(environment) or 1)
    return None


def expand_slurm_counts(text: str) -> list[int]:
    """Return the number for each node. ``2(x3),1`` describes four nodes."""
    counts = []
    for count, nodes in re.findall(r"(\d+)(?:\(x(\d+)\))?", text):
        counts += [int(count)] * int(nodes or 1)
    return counts


def _count_slurm_tasks(environment: Mapping[str, str]) -> int:
    """Return the number of tasks that ``srun`` has started on this node."""
    node = _read_count(environment, "SLURM_NODEID")
    tasks = expand_slurm_counts(environment.get("SLURM_STEP_TASKS_PER_NODE", ""))
    return max(1, tasks[node]) if node < len(tasks) else 1


def _read_count(environment: Mapping[str, str], name: str) -> int:
    """Return the number in a variable, or 0 if it has none."""
    text = environment.get(name, "")
    return int(text) if text.isdecimal() else 0


def choose_cpus(count: int, seed: int) -> frozenset[int] | None:
    """Return some of the processors that this process may use, or None if the system has no CPU affinity."""
    if sys.platform == "win32":
        cpus = sorted(psutil.Process().cpu_affinity(), reverse=True)
    elif _IS_LINUX:
        cpus = sorted(os.sched_getaffinity(0), reverse=True)
    else:
        return None
    start = seed % max(1, len(cpus) // count) * count
    return frozenset(cpus[start : start + count])


def confine_to_cpus(pids: Iterable[int], cpus: frozenset[int]) -> None:
    """Keep every thread of some processes, and what they start later, on the processors from ``choose_cpus``."""
    for pid in pids:
        if sys.platform == "win32":
            psutil.Process(pid).cpu_affinity(sorted(cpus))
            continue
        with contextlib.suppress(OSError):  # it has exited
            for thread in map(int, os.listdir(f"/proc/{pid}/task")):
                if not os.sched_getaffinity(thread) <= cpus:
                    os.sched_setaffinity(thread, cpus)


def read_cpu_quota(filesystem: Path = Path("/")) -> float | None:
    """Return the lowest quota, in cores, of this process's control group and its ancestors, or None without one."""
    limits = _read_group_limits(filesystem, "cpu", ["cpu.max"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"])
    return min((quota_us / period_us for quota_us, period_us in limits), default=None)


def read_memory_limit(filesystem: Path = Path("/")) -> int:
    """Return the bytes of memory that this process and its children may use, given its group and its batch job."""
    if sys.platform == "win32":
        return int(psutil.virtual_memory().total)
    limits = _read_group_limits(filesystem, "memory", ["memory.max"], ["memory.limit_in_bytes"])
    limits += _read_group_limits(filesystem, "memory", ["memory.high"], [])  # above it, processes are throttled
    installed_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    allocated_bytes = read_allocated_memory(os.environ) or installed_bytes
    return min(installed_bytes, allocated_bytes, *(numbers[0] for numbers in limits))


def _read_group_limits(filesystem: Path, controller: str, v2_names: list[str], v1_names: list[str]) -> list[list[int]]:
    """Return the numbers in some files of each control group that limits this process, including its ancestors."""
    try:
        memberships = os.fsdecode((filesystem / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:  # macOS, or /proc is not mounted
        memberships = ["0::/"]
    limits = []
    for membership in memberships:
        controllers, _, path = membership.partition(":")[2].partition(":")
        if not controllers:  # version 2
            mount, names = filesystem / "sys/fs/cgroup", v2_names
        elif controller in controllers.split(","):
            mount, names = filesystem / "sys/fs/cgroup" / controller, v1_names
        else:
            continue
        # A container can have its own group at the mount point, where the listed path does not exist.
        group = Path(path.lstrip("/"))
        for ancestor in (group, *group.parents):
            with contextlib.suppress(OSError, ValueError):  # the files are missing, or the limit is "max"
                numbers = [int(word) for name in names for word in (mount / ancestor / name).read_text().split()]
                if numbers and len(numbers) >= len(v1_names) and numbers[0] > 0:  # version 1 has -1 for no quota
                    limits.append(numbers)
    return limits


def list_gpu_devices(filesystem: Path = Path("/")) -> list[Path]:
    """Return the device files that CUDA needs. WSL has a single one for all GPUs."""
    return [*filesystem.glob("dev/nvidia*"), *filesystem.glob("dev/dxg")]


def count_gpus(filesystem: Path = Path("/")) -> int:
    """Count the NVIDIA GPUs. WSL shows only whether there is any, and has its device for other makes too."""
    if (filesystem / "dev/dxg").exists() and (filesystem / "usr/lib/wsl/lib/libcuda.so.1").exists():
        return 1
    return len(list(filesystem.glob("dev/nvidia[0-9]*")))


def set_tcp_cork(connection: Any, *, is_corked: bool) -> None:
    """Make a socket hold partial packets for up to 200 ms, or send them now. On macOS, it never holds them."""
    if _IS_LINUX:
        with contextlib.suppress(OSError):  # it has closed
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, is_corked)


@functools.cache
def keep_freed_memory() -> None:
    """Make glibc reuse the memory of large values, instead of returning it to the system and faulting it in again.

    Its thresholds for both follow the largest block that has been freed. A process then keeps up to twice that much.
    """
    bytes(_REUSED_BLOCK_BYTES)


def supports_fork() -> bool:
    """Return whether a new interpreter can be forked. On macOS, the system libraries start threads."""
    return _IS_LINUX


def is_fork_safe() -> bool:
    """Return whether this process has no other thread, not even in a C library."""
    with contextlib.suppress(OSError):  # /proc is not mounted
        return supports_fork() and len(os.listdir("/proc/self/task")) == 1
    return False


def is_executable_memory_denied() -> bool:
    """Return whether this process and its children may not generate code, as with ``MemoryDenyWriteExecute``."""
    if not _IS_LINUX:  # macOS grants this per program
        return False
    try:
        mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC).close()
    except PermissionError:
        return True
    return False


def read_resident_bytes(pid: int, root: str = "") -> int | None:
    """Return the memory that a process holds, or None if the system does not report it.

    If the process ID is that in a sandbox, ``root`` leads to the sandbox's root directory.
    """
    if _IS_LINUX:
        with contextlib.suppress(OSError):  # /proc is not mounted
            return int(Path(f"{root}/proc/{pid}/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return None


def make_expendable(max_added_bytes: int) -> None:
    """Limit this process's growth, to half of the memory at most, and let it end first if memory runs out."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with contextlib.suppress(OSError, ValueError):  # macOS, or the limit is lower already
        size_bytes = int(Path("/proc/self/statm").read_bytes().split()[0]) * os.sysconf("SC_PAGE_SIZE")
        limit_bytes = size_bytes + min(max_added_bytes, read_memory_limit() // 2)
        resource.setrlimit(resource.RLIMIT_AS, (limit_bytes, limit_bytes))
        Path("/proc/self/oom_score_adj").write_bytes(b"1000")


def lower_priority(niceness: int, *, retries: bool = True) -> None:
    """Raise the niceness of this process, which must have its own session, and of its future descendants.

    Linux can share the CPU equally among sessions (see "The autogroup feature" in sched(7)). A process's niceness then
    counts only within its session, so the session gets it too. Linux may refuse that for a while. With
    ``retries``, a thread then tries again.
    """
    niceness = max(niceness, os.getpriority(os.PRIO_PROCESS, 0))
    os.setpriority(os.PRIO_PROCESS, 0, niceness)
    if _IS_LINUX and not set_session_niceness(niceness) and retries:
        threading.Thread(target=_retry_session_niceness, args=(niceness,), name="autogroup", daemon=True).start()


def set_session_niceness(niceness: int) -> bool:
    """Set the niceness of this process's session, and return False if that must be tried again."""
    try:
        with open("/proc/self/autogroup", "r+b", buffering=0) as file:
            if not file.read().endswith(b" nice %d\n" % niceness):
                os.write(file.fileno(), b"%d" % niceness)
    except OSError as exc:  # the kernel may lack the feature
        return not isinstance(exc, BlockingIOError)
    return True


def _retry_session_niceness(niceness: int) -> None:
    while not set_session_niceness(niceness):
        time.sleep(AUTOGROUP_INTERVAL_S)


def schedule_as_batch(pid: int) -> None:
    """Stop a process from preempting others when it wakes up, if the system allows it."""
    if hasattr(os, "SCHED_BATCH"):
        with contextlib.suppress(OSError):
            os.sched_setscheduler(pid, os.SCHED_BATCH, os.sched_param(0))


def disable_delayed_ack(sock: socket.socket) -> None:
    """Acknowledge the next TCP segments at once, if the system allows it."""
    if hasattr(socket, "TCP_QUICKACK"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)


def detect_lost_peer(sock: socket.socket, after_s: int) -> None:
    """Fail a TCP connection whose peer has accepted no data or probe for this long, as far as the system allows it."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle_s = max(1, after_s // 2)
    options = {
        "TCP_KEEPIDLE" if _IS_LINUX else "TCP_KEEPALIVE": idle_s,
        "TCP_KEEPINTVL": 1,
        "TCP_KEEPCNT": max(1, after_s - idle_s),
        "TCP_USER_TIMEOUT": after_s * 1000,  # for unacknowledged data, which suspends the keep-alive probes
    }
    for name, value in options.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_unsent_bytes(sock: socket.socket, max_bytes: int) -> None:
    """Make writes to a TCP connection wait while the system holds this much unsent data, if the system allows it."""
    # conda-forge's builds of Python lack the constant.
    option = _LINUX_TCP_NOTSENT_LOWAT if _IS_LINUX else getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if option is not None:
        with contextlib.suppress(OSError):  # some sandboxes lack the option
            sock.setsockopt(socket.IPPROTO_TCP, option, max_bytes)


def enlarge_pipe(descriptor: int, size_bytes: int) -> None:
    """Give a pipe a larger buffer, if the system allows it. Other descriptors are ignored."""
    if _IS_LINUX:
        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, size_bytes)


def set_process_name(name: str) -> None:
    """Set the name that ``top`` shows for this process, if the system allows it."""
    if _IS_LINUX:
        _prctl(_PR_SET_NAME, name.encode())


def exit_with_parent(parent_pid: int) -> None:
    """Kill this process when its parent exits, for any reason.

    On Linux, this happens as soon as the *thread* that started the process exits.
    """
    if _IS_LINUX:
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() == parent_pid:
            return
    threading.Thread(target=_watch_parent, args=(parent_pid,), name="parent-watch", daemon=True).start()


def kill_group_on_close(pipe: int) -> None:
    """Kill this process's group when the write end of a pipe closes, as it does when its owner exits for any reason."""
    os.set_inheritable(pipe, False)
    if _IS_LINUX:  # the kernel sends the signal, so this works even while a C extension holds the GIL
        with contextlib.suppress(OSError):  # a sandbox may not support it
            fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpgrp())
            fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
            with contextlib.suppress(BlockingIOError):
                _watch_pipe(pipe)  # it may have closed already
            return
    threading.Thread(target=_watch_pipe, args=(pipe,), name="parent-watch", daemon=True).start()


def _watch_pipe(pipe: int) -> None:
    os.read(pipe, 1)
    os.killpg(0, signal.SIGKILL)


def _watch_parent(parent_pid: int) -> None:
    while os.getppid() == parent_pid:
        time.sleep(_PARENT_CHECK_INTERVAL_S)
    os.kill(os.getpid(), signal.SIGKILL)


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


def _prctl(option: int, value: int | bytes) -> None:
    import ctypes

    ctypes.CDLL(None).prctl(option, value)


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


def is_forked() -> bool:
    """Return whether this process may be a fork that has not started another program."""
    try:
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return True
    return bool(int(fields[6]) & _PF_FORKNOEXEC)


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
