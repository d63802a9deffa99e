"""The scenarios of ``scripts/checks/hosts``. Each gets a new lab and a directory, and returns its figures."""

from __future__ import annotations

import os
import random
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

from harness.lab_hosts import churn, file_scenarios, slurm_scenarios, ssh_scenarios
from harness.lab_hosts.caller import (
    FILES,
    count_calls,
    create_caller,
    forget_notices,
    list_shared,
    open_caller,
    wait_until_clean,
)
from harness.lab_hosts.lab import Lab
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until


def check_bare_hosts(lab: Lab, directory: Path) -> dict[str, float]:
    """Two hosts behind a jump host share a home, and have no Python, bubblewrap or index."""
    for name in ("h1", "h2"):
        lab.add_host(name, cores=1)
    caller = open_caller(lab, directory, files=30)
    on = ("--on", "h1,h2", "--no-local")

    expected, files = caller.run_plain("convert.py", "0")
    lines = caller.read_screen(*on, *FILES, "convert.py", "1")
    assert expected in lines, lines
    assert caller.take_files() == files
    assert sum("installing Python" in line for line in lines) == 1, lines
    assert count_calls(lines).keys() == {"h1", "h2"}, lines
    assert sum(count_calls(lines).values()) == 30, lines
    assert not any("without a sandbox" in line for line in lines), lines

    lines = caller.read_screen(*on, "parse.py")
    assert "[0, 1, 2, 3]" in lines, lines
    assert not any("bafk" in line for line in lines), lines
    wait_until_clean(lab)

    first_bytes = lab.sent_bytes()
    started_at = time.monotonic()
    with caller.watch(*on, "sleep.py", "4", "0") as terminal:
        until(lambda: "first result" in terminal.output, "the first result")
        first_result_s = time.monotonic() - started_at
        assert terminal.wait() == 0
    second_bytes = lab.sent_bytes() - first_bytes
    assert second_bytes < 1_000_000
    return {"MB sent at first": first_bytes / 1e6, "MB sent later": second_bytes / 1e6, "s to a result": first_result_s}


def check_again(lab: Lab, directory: Path) -> dict[str, float]:
    """The same, and then a search with scikit-learn, twice."""
    figures = check_bare_hosts(lab, directory / "first")
    caller = open_caller(lab, directory)
    for _ in range(2):
        before_bytes = lab.sent_bytes()
        lines = caller.read_screen("--on", "h1,h2", "--no-local", "search.py")
        assert "93.8% correct with {'max_depth': 16, 'n_estimators': 100}" in lines, lines
    figures["MB sent for the second search"] = (lab.sent_bytes() - before_bytes) / 1e6
    assert figures["MB sent for the second search"] < 1, figures
    return figures


def check_login_node(lab: Lab, directory: Path) -> dict[str, float]:
    """A program with a conda environment, ffmpeg and a sparse file of 20 GB runs in place, on the nodes."""
    caller = create_caller(directory)
    conda = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "task-swarm/conda-with-ffmpeg")
    if not (conda / "bin/ffmpeg").exists():
        packages = ("--override-channels", "-c", "conda-forge", "python=3.11", "numpy", "ffmpeg")
        subprocess.run(["micromamba", "create", "-qy", "-p", conda, *packages], check=True)
    with (caller.directory / "large.bin").open("wb") as file:
        file.seek(20 * 1000**3)
        file.write(bytes(range(8)))
    cluster = lab.add_cluster(sees=[*list_shared(caller), conda])
    options = {"variables": {"PATH": f"{conda}/bin:/usr/bin:/bin", "CONDA_PREFIX": str(conda)}, "cwd": caller.directory}

    (caller.directory / "out").mkdir()
    expected = cluster.login.run("python", "media.py", **options).stdout
    files = caller.take_files()
    (caller.directory / "out").mkdir()
    swarm = Path(sys.executable).with_name("swarm")
    done = cluster.login.run(swarm, "python", "--on", "2*srun -c2", "media.py", **options)
    assert (done.returncode, done.stdout) == (0, expected), done.stderr
    assert len(files) == 12
    assert caller.take_files() == files
    assert "joined in place with 2 cores" in done.stderr, done.stderr
    assert re.search(r"^hosts:( node\d)+$", done.stderr, re.MULTILINE), done.stderr
    assert not list(cluster.login.path("/home/user").glob(".cache/task-swarm/hosts/*"))  # nothing was copied
    wait_until_clean(lab)
    until(lambda: not cluster.list_jobs(), "no batch job")
    return {}


def check_expiry(lab: Lab, directory: Path) -> dict[str, float]:
    """Three batch jobs are cancelled while they have calls, and one stays queued."""
    caller = create_caller(directory, lab.variables, files=40)
    cluster = lab.add_cluster(sees=list_shared(caller))
    expected, files = caller.run_plain("convert.py", "0")
    places = ("--on", "2*ssh login srun -c2", "--on", "ssh login srun -c1 --begin=now+1hour")
    with caller.watch(*places, "--no-local", "convert.py", "3") as terminal:
        for number in range(3):
            until(lambda: terminal.output.count("joined in place") >= 2 + number, "a new worker")  # noqa: B023
            time.sleep(2)
            cluster.cancel(max(job for job, state in cluster.list_jobs() if state == "RUNNING"))
        assert terminal.wait() == 0
        text = "\n".join(terminal.lines)
    assert expected in text, text
    assert caller.take_files() == files
    assert text.count(": lost") == 3, text
    assert "--begin=now+1hour: queued" in text, text
    assert re.search(r"They may have left these files.*\n  out/\d\d\.txt", text), text
    assert "attempt" not in text, text
    wait_until_clean(lab)
    until(lambda: not cluster.list_jobs(), "no batch job")
    return {}


def check_peers(lab: Lab, directory: Path) -> dict[str, float]:
    """Four connected hosts get 500 MB of input over an uplink of 100 Mbit/s."""
    names = [lab.add_host(f"h{number}", cores=1).name for number in range(1, 5)]
    caller = open_caller(lab, directory)
    on = ("--on", ",".join(names), "--no-local")
    caller.read_screen(*on, "sleep.py", "40", "1")
    generator = random.Random(0)
    with (caller.directory / "large.bin").open("wb") as file:
        file.writelines(generator.randbytes(1_000_000) for _ in range(500))
    lab.limit_uplink(12_500_000)
    before_bytes = lab.sent_bytes()
    lines = caller.read_screen(*on, "--read", "large.bin", "large.py")
    copies = (lab.sent_bytes() - before_bytes) / 500e6
    assert list(count_calls(lines)) == names, lines
    assert caller.run_plain("large.py")[0] in lines
    assert copies <= 1.5, copies
    return {"copies sent": copies}


def check_troubles(lab: Lab, directory: Path) -> dict[str, float]:
    """Two password prompts, a chatty login script, no user namespaces, a full disk and an unknown host."""
    for name in ("pw1", "pw2"):
        lab.add_host(name, password="secret", cores=1, has_python=True)
    script = "echo Welcome; echo 'You have mail.' >&2; printf 'no newline'"
    lab.add_host("chatty", login_script=script, cores=1, has_python=True)
    lab.add_host("strict", has_user_namespaces=False, cores=1, has_python=True)
    small_disks = [f"mount -t tmpfs -o size=1m small {path}" for path in ("/tmp", "/var/tmp")]
    lab.add_host("full", home_bytes=1 << 20, daemons=small_disks)
    caller = open_caller(lab, directory, files=120)
    expected, files = caller.run_plain("convert.py", "0")
    with caller.watch("--on", "pw1,pw2,chatty,strict,full,unknown", *FILES, "convert.py", "2") as terminal:
        for count in (1, 2):
            until(lambda: terminal.output.count("password:") == count, "a prompt")  # noqa: B023
            time.sleep(2)
            assert terminal.output.count("password:") == count  # the next one waits
            terminal.type("secret\n")
        assert terminal.process.wait(TEST_TIMEOUT_S) == 0
        text = "\n".join(terminal.lines)
    assert expected in text, text
    assert caller.take_files() == files
    for part in ("pw1: joined", "pw2: joined", "chatty: joined", "strict runs calls as you", "unknown ran no calls"):
        assert part in text, text
    assert list(count_calls([text])) == ["pw1", "pw2", "chatty", "strict"], text
    assert re.search(r"full: failed: cannot write to .* No\s+space\s+left", text), text
    assert re.search(r"unknown: failed: .*Name or service\s+not\s+known", text), text
    assert "secret" not in text
    return {}


def check_ending(lab: Lab, directory: Path) -> dict[str, float]:
    """The caller is interrupted, killed or cut off. It uses a sandbox, a running batch job and a queued one."""
    caller = open_caller(lab, directory)
    lab.add_host("h1", cores=1, has_python=True)
    cluster = lab.add_cluster(sees=list_shared(caller))
    places = ("--on", "h1", "--on", "ssh login srun -c1", "--on", "ssh login srun -c1 --begin=now+1hour")
    figures = {}
    for ending in ("Ctrl-C", "SIGKILL", "SIGKILL of the group", "a lost network"):
        forget_notices(caller)
        with caller.watch(*places, "--no-local", "sleep.py", "1000", "1") as terminal:
            until(lambda: terminal.output.count(": joined") == 2, "both workers")
            until(lambda: "first result" in terminal.output, "a result")
            if ending == "a lost network":
                with lab.disconnected():
                    figures[f"s after {ending}"] = wait_until_clean(lab)
                    until(lambda: not cluster.list_jobs(), "no batch job", within_s=10)
                continue
            if ending == "Ctrl-C":
                terminal.type("\x03")
            else:
                (os.kill if ending == "SIGKILL" else os.killpg)(terminal.process.pid, signal.SIGKILL)
            figures[f"s after {ending}"] = wait_until_clean(lab)
            until(lambda: not cluster.list_jobs(), "no batch job")
    assert max(figures.values()) < 60, figures
    return figures


def check_resuming(lab: Lab, directory: Path) -> dict[str, float]:
    """A killed run continues, with one host in place and one in a sandbox."""
    caller = open_caller(lab, directory, files=40)
    lab.add_host("h1", cores=1, has_python=True)
    lab.add_host("h2", cores=1, sees=list_shared(caller))
    expected, files = caller.run_plain("convert.py", "0")
    arguments = ("--on", "h1,h2", "--no-local", *FILES, "convert.py", "1")
    caller.read_screen("--on", "h1", "--no-local", "sleep.py", "1", "0")
    with caller.watch(*arguments) as terminal:
        until(lambda: len(list(caller.directory.glob("out/*"))) > 20, "half of the files")
        terminal.process.kill()
    text = "\n".join(caller.read_screen("--resume", *arguments))
    assert expected in text, text
    assert caller.take_files() == files
    reused = re.search(r"Reused the results of (\d+) of 40", text)
    assert reused, text
    assert int(reused[1]) >= 15, text
    return {"calls reused": int(reused[1])}


SCENARIOS = {
    "bare": check_again,
    "login-node": check_login_node,
    "expiry": check_expiry,
    "peers": check_peers,
    "troubles": check_troubles,
    "ending": check_ending,
    "resuming": check_resuming,
    "large-tree": file_scenarios.check_large_tree,
    "quarters": file_scenarios.check_quarters,
    "small-files": file_scenarios.check_small_files,
    "retries": ssh_scenarios.check_retries,
    "passwords": ssh_scenarios.check_passwords,
    "short-runs": ssh_scenarios.check_short_runs,
    "packages": ssh_scenarios.check_packages,
    "verdicts": ssh_scenarios.check_verdicts,
    "homes": ssh_scenarios.check_homes,
    "caches": ssh_scenarios.check_caches,
    "network-home": ssh_scenarios.check_network_home,
    "many-jobs": slurm_scenarios.check_many_jobs,
    "signals": slurm_scenarios.check_signals,
    "idle": slurm_scenarios.check_idle_jobs,
    "shells": slurm_scenarios.check_shells_and_gpus,
    "staying": slurm_scenarios.check_staying,
    "batch": slurm_scenarios.check_batch_script,
    "allocations": slurm_scenarios.check_allocations,
    "takeover": churn.check_takeover,
    "churn": churn.check_churn,
}
