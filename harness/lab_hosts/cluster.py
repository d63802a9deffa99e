"""A Slurm cluster in the lab. It requires Debian's slurmctld, slurmd and slurm-client."""

from __future__ import annotations

import os
import stat
from dataclasses import dataclass
from typing import Any

from harness.lab_hosts.lab import Host, Lab, wait_until

# Only the lab can reach the daemons, so they need no authentication. Control groups would change the real machine.
_CONFIG = """
ClusterName=lab
SlurmctldHost=login
AuthType=auth/none
CredType=cred/none
StateSaveLocation=/var/slurm-state
SlurmdSpoolDir=/run
MailProg=/bin/true
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU={memory_per_core}
SchedulerParameters=sched_interval=1,batch_sched_delay=0
SlurmdParameters=config_overrides
ReturnToService=2
KillWait=5
MinJobAge=3600
GresTypes=gpu
NodeName=node[1-{nodes}] CPUs={cores} RealMemory={memory_mb} {resources}
PartitionName=main Nodes=ALL Default=YES State=UP
"""


@dataclass(frozen=True)
class Cluster:
    login: Host
    nodes: list[Host]

    def list_jobs(self, *, include_ended: bool = False) -> list[tuple[int, str]]:
        """Return each job's ID and state, such as ``PENDING`` or ``RUNNING``."""
        states = ["--states=all"] if include_ended else []
        rows = map(str.split, self._run("squeue", "--noheader", "--sort=i", "--format=%i %T", *states).splitlines())
        return [(int(job), state) for job, state in rows]

    def cancel(self, job: int) -> None:
        self._run("scancel", str(job))

    def _run(self, *argv: str) -> str:
        result = self.login.run(*argv)
        assert result.returncode == 0, result.stderr
        return result.stdout


def start_cluster(lab: Lab, nodes: int, cores: int, *, memory_mb: int = 4096, gpus: int = 0, **options: Any) -> Cluster:
    """Start a cluster whose nodes each have these cores, memory and mock GPUs. ``options`` go to ``Lab.add_host``."""
    resources = f"Gres=gpu:{gpus}" if gpus else ""
    config = _CONFIG.format(
        resources=resources, nodes=nodes, cores=cores, memory_mb=memory_mb, memory_per_core=memory_mb // cores
    )
    # Without a named plugin, slurmd fails when it finds no control groups.
    etc = {"slurm/slurm.conf": config, "slurm/cgroup.conf": "CgroupPlugin=cgroup/v1\n"}
    etc["slurm/gres.conf"] = "".join(f"Name=gpu File=/dev/nvidia{number}\n" for number in range(gpus))
    options = {"home": "cluster", **options, "etc": etc}
    # The controller resolves the nodes' names when it starts, and a node that cannot reach it retries only slowly.
    wait = "until [ -e /run/start ]; do sleep 0.05; done; exec"
    login = lab.add_host("login", daemons=[f"({wait} slurmctld -D)"], **options)
    hosts = [lab.add_host(f"node{n + 1}", daemons=[f"({wait} slurmd -D)"], **options) for n in range(nodes)]
    log = lab.directory / "host-login/log"
    login.path("/run/start").touch()
    wait_until(lambda: "Running as primary controller" in log.read_text(), log)
    for host in hosts:
        for number in range(gpus):
            os.mknod(host.path(f"/dev/nvidia{number}"), stat.S_IFCHR | 0o666, os.stat(os.devnull).st_rdev)
        host.path("/run/start").touch()
    wait_until(lambda: login.run("sinfo", "--noheader", "--Node", "--format=%t").stdout == "idle\n" * nodes, log)
    return Cluster(login, hosts)
