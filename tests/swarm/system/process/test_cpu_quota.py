"""The limits of control groups and batch jobs."""

import pytest

from swarm.apps.functions.worker.start import OWN_MEMORY_BYTES, choose_memory_limit
from swarm.system.platform.resources import (
    count_cores,
    read_allocated_cores,
    read_allocated_memory,
    read_cpu_quota,
    read_memory_limit,
)
from swarm.worker.settings import WorkerSettings

SERVICE = "system.slice/swarm-worker.service"


def version_1(group, quota_us):
    return {f"cpu/{group}/cpu.cfs_quota_us": quota_us, f"cpu/{group}/cpu.cfs_period_us": 100_000}


@pytest.mark.parametrize(
    ("membership", "files", "expected"),
    [
        ("0::/", {"cpu.max": "150000 100000"}, 1.5),
        (None, {"cpu.max": "150000 100000"}, 1.5),
        (f"0::/{SERVICE}", {f"{SERVICE}/cpu.max": "100000 100000"}, 1),
        (f"0::/{SERVICE}", {f"{SERVICE}/cpu.max": "400000 100000", "system.slice/cpu.max": "100000 50000"}, 2),
        (f"0::/{SERVICE}", {f"{SERVICE}/cpu.max": "max 100000", "user.slice/cpu.max": "100000 100000"}, None),
        ("0::/a:b", {"a:b/cpu.max": "50000 100000"}, 0.5),
        (f"4:cpu,cpuacct:/{SERVICE}\n0::/", version_1(SERVICE, 300_000) | version_1(".", -1), 3),
        ("4:cpu,cpuacct:/docker/0123", version_1(".", 200_000), 2),
        ("3:cpuset:/other\n1:cpu:/", version_1("other", 100_000) | version_1(".", -1), None),
        (None, {}, None),
    ],
)
def test_lowest_quota_of_the_own_groups_applies(tmp_path, membership, files, expected):
    contents = {f"sys/fs/cgroup/{name}": content for name, content in files.items()}
    if membership is not None:
        contents["proc/self/cgroup"] = membership
    for name, content in contents.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    assert read_cpu_quota(tmp_path) == expected


def test_memory_limit_is_the_lowest_of_the_groups(tmp_path):
    group = tmp_path / "sys/fs/cgroup/system.slice/worker.service"
    group.mkdir(parents=True)
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text("0::/system.slice/worker.service\n")
    (group / "memory.max").write_text("max\n")
    assert read_memory_limit(tmp_path) > 5000
    (group.parent / "memory.max").write_text("5000\n")
    assert read_memory_limit(tmp_path) == 5000
    (group / "memory.high").write_text("4000\n")
    assert read_memory_limit(tmp_path) == 4000


@pytest.mark.parametrize(
    ("variables", "cores", "memory_mib"),
    [
        ("", None, None),
        ("SLURM_CPUS_PER_TASK=4 SLURM_CPUS_ON_NODE=8 SLURM_MEM_PER_CPU=100", 4, 400),
        ("SLURM_CPUS_ON_NODE=8 SLURM_MEM_PER_NODE=900", 8, 900),
        ("SLURM_CPUS_ON_NODE=8 SLURM_MEM_PER_NODE=900 SLURM_STEP_TASKS_PER_NODE=2(x3),1 SLURM_NODEID=2", 4, 450),
        ("SLURM_CPUS_ON_NODE=8 SLURM_MEM_PER_NODE=900 SLURM_STEP_TASKS_PER_NODE=2(x3),1 SLURM_NODEID=3", 8, 900),
        ("SLURM_CPUS_PER_TASK= SLURM_MEM_PER_NODE=0 NCPUS=all", None, None),
        ("NSLOTS=3", 3, None),
        ("NCPUS=5", 5, None),
        ("LSB_DJOB_NUMPROC=6", 6, None),
    ],
)
def test_allocation_of_a_batch_job(variables, cores, memory_mib):
    environment = dict(variable.split("=") for variable in variables.split())
    assert read_allocated_cores(environment) == cores
    assert read_allocated_memory(environment) == (memory_mib and memory_mib * 2**20)


def test_allocation_only_lowers_the_limits(monkeypatch):
    limits = (count_cores(), read_memory_limit())
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "100000")
    monkeypatch.setenv("SLURM_MEM_PER_NODE", "1000000000")
    assert (count_cores(), read_memory_limit()) == limits

    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "1")
    monkeypatch.setenv("SLURM_MEM_PER_NODE", "1200")
    assert (count_cores(), read_memory_limit()) == (1, 1200 * 2**20)
    assert choose_memory_limit(WorkerSettings()) == 1200 * 2**20 - OWN_MEMORY_BYTES
    assert choose_memory_limit(WorkerSettings(max_memory_bytes=5)) == 5
