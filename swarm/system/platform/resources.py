"""The cores, memory and GPUs that a process may use, given its control group and its batch job."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import re
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

if sys.platform == "win32":
    import psutil
else:
    import resource

_IS_LINUX: Final = sys.platform == "linux"
_REUSED_BLOCK_BYTES: Final = 16 * 1024 * 1024
#: Grid Engine, PBS and LSF give a batch job its number of cores in these variables.
_CORE_VARIABLES: Final = ("NSLOTS", "NCPUS", "LSB_DJOB_NUMPROC")
#: The unit of Slurm's variables for memory.
_MIB: Final = 1024 * 1024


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


@functools.cache
def keep_freed_memory() -> None:
    """Make glibc reuse the memory of large values, instead of returning it to the system and faulting it in again.

    Its thresholds for both follow the largest block that has been freed. A process then keeps up to twice that much.
    """
    bytes(_REUSED_BLOCK_BYTES)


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
