"""The scenarios of servers with ordinary configurations and disks."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from harness.lab_hosts.caller import (
    add_host,
    count_calls,
    create_caller,
    list_shared,
    open_caller,
    wait_until_clean,
)
from harness.lab_hosts.lab import Lab
from harness.package_index import Index, IndexServer
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until

_REPEATED_CELL = """
import sys, swarm.errors
while input("cell: "):
    try:
        with swarm.ProcessPoolExecutor(on=sys.argv[1], with_local=False) as pool:
            print("value", pool.submit(abs, -1).result())
    except swarm.errors.SwarmError as exc:
        print(exc)
"""


def check_retries(lab: Lab, directory: Path) -> dict[str, float]:
    """A notebook's cell fails without the key. Its repetition works, although the host at first resets connections."""
    caller = create_caller(directory, lab.variables)
    host = lab.add_host("h1", cores=1, sees=list_shared(caller))
    (caller.directory / "cell.py").write_text(_REPEATED_CELL)
    key = host.path("/etc/ssh/key.pub")
    key.rename(key.with_suffix(".away"))
    with caller.open_terminal(sys.executable, "cell.py", "h1") as terminal:
        terminal.type("run\n")
        until(lambda: terminal.output.count("cell:") == 2, "the failure")
        assert "every place of --on has failed" in terminal.output
        key.with_suffix(".away").rename(key)
        chain = "chain in { type filter hook input priority 0; tcp dport 22 reject with tcp reset; }"
        host.namespace.run("nft", f"table inet busy {{ {chain}; }}")
        terminal.type("run\n\n")
        until(lambda: "connect_to h1" in (lab.directory / "host-jump/log").read_text(), "a refused connection")
        host.namespace.run("nft", "delete table inet busy")
        assert terminal.wait() == 0
        assert "value 1" in terminal.output
    return {}


def check_passwords(lab: Lab, directory: Path) -> dict[str, float]:
    """Three workers share one login, which has a RemoteCommand. No password is guessed or repeated."""
    caller = create_caller(directory, lab.variables)
    host = lab.add_host("pw", password="secret", cores=1, sees=list_shared(caller))
    log = lab.directory / "host-pw/log"
    with (lab.directory / "ssh_config").open("a") as config:
        config.write(
            f"Host pw\nRemoteCommand tmux new -A\nRequestTTY force\nControlMaster auto\nControlPath {directory}/m\n"
        )
    with caller.watch("--on", "3*pw", "--no-local", "sleep.py", "1000", "1") as terminal:
        until(lambda: "password:" in terminal.output, "the prompt")
        terminal.type("secret\n")
        until(lambda: terminal.output.count(": joined") == 3, "all workers")
        first_agent = min(pid for pid, line in host.list_processes() if "hosts.agent" in line)
        os.kill(first_agent, signal.SIGKILL)  # its ssh carries the other sessions
        until(lambda: terminal.output.count(": joined") == 4, "a new worker")
        assert terminal.output.count(": lost") == 1
        assert terminal.output.count("password:") == 1
    wait_until_clean(lab)
    until(lambda: not (directory / "m").exists(), "the end of the shared connection")

    (caller.directory / "cell.py").write_text(_REPEATED_CELL)
    with caller.open_terminal("setsid", "--wait", sys.executable, "cell.py", "pw") as terminal:
        terminal.type("run\n\n")
        terminal.wait()
        assert "pw: failed: ssh has a question" in terminal.output
        assert "Failed" not in log.read_text()

    with caller.open_terminal(sys.executable, "cell.py", "2*ssh -oNumberOfPasswordPrompts=1 pw") as terminal:
        terminal.type("run\n")
        until(lambda: "password:" in terminal.output, "the prompt")
        terminal.type("wrong\n")
        until(lambda: terminal.output.count("cell:") == 2, "the failure")
        terminal.type("run\n\n")
        assert terminal.wait() == 0
        assert terminal.output.count("password:") == log.read_text().count("Failed password") == 1

    for place, answers in (("ssh -oBatchMode=yes pw", ()), ("ssh pw false", ("typo", "secret"))):
        with caller.watch("--on", place, "--no-local", "sleep.py", "1", "0") as terminal:
            for count, answer in enumerate(answers, 1):
                until(lambda count=count: terminal.output.count("password:") == count, "the prompt")
                terminal.type(f"{answer}\n")
            terminal.wait()
            assert ": failed" in terminal.output
            assert "not tried again" not in terminal.output
    return {}


def check_short_runs(lab: Lab, directory: Path) -> dict[str, float]:
    """Runs of 15 s prepare two new hosts with separate homes, over an uplink of 20 Mbit/s. The calls need NumPy."""
    for name in ("h1", "h2"):
        lab.add_host(name, home=name, cores=1)
    caller = open_caller(lab, directory)
    lab.limit_uplink(2_500_000)
    figures: dict[str, float] = {}
    for number in range(1, 21):
        seconds = "1" if number <= 8 else "3"  # on a busy machine, even a prepared host needs 15 s to start
        lines = caller.read_screen("--on", "h1,h2", "short.py", seconds)
        for name in re.findall(r"(h\d): joined", " ".join(lines)):
            figures.setdefault(f"runs until {name} joins", number)
        assert "435" in lines, lines
        helpers = count_calls(lines)
        for name in helpers:
            figures.setdefault(f"runs until {name} helps", number)
        if len(helpers) == 2:
            break
        assert any("ran no calls, because" in line for line in lines), lines
        assert any("--no-local" in line for line in lines), lines
    assert len(helpers) == 2, lines
    figures["MB sent"] = lab.sent_bytes() / 1e6
    assert figures["runs until h1 joins"] < figures["runs until h2 joins"], figures

    lab.limit_uplink(None)
    lab.add_host("h3", home="h3", cores=2)
    caller.read_screen("--on", "h3", "--no-local", "short.py", "0")
    needed_mb = 2 * (lab.sent_bytes() / 1e6 - figures["MB sent"])
    assert figures["MB sent"] < 1.15 * needed_mb, (figures, needed_mb)
    return {**figures, "MB without interruptions": needed_mb}


_USES_PACKAGES = """
import multiprocessing, subprocess, tolerant
def work(_):
    return tolerant.extra.VERSION, subprocess.check_output(["greet"], text=True).strip()
with multiprocessing.Pool() as pool:
    print(*pool.apply(work, [0]))
"""


def check_packages(lab: Lab, directory: Path) -> dict[str, float]:
    """An index cuts off every download, and later only some. The calls run a command that a wheel provides."""
    lab.add_host("h1", cores=1, has_python=True, has_bubblewrap=True)
    index = Index(directory / "index")
    prefix = directory / "environment"
    script = {"greeter-1.0.dist-info/entry_points.txt": "[console_scripts]\ngreet = greeter:main"}
    index.add("greeter", "1.0", "def main(): print('hello')", extra_files=script)
    index.add("tolerant", "1.0", "try:\n  import extra\nexcept ImportError:\n  pass")
    index.add("extra", "1.0", f"# {directory}")  # no cache has this wheel
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", prefix], check=True)
    install = [sys.executable, "-m", "uv", "pip", "install", "-q", f"--python={prefix}", "greeter", "tolerant", "extra"]
    subprocess.run(install, env=os.environ | index.environment, check=True)
    caller = create_caller(directory, lab.variables)
    (caller.directory / "main.py").write_text(_USES_PACKAGES)
    arguments = ("--on", "h1", "--no-local", "main.py")
    with IndexServer(index) as server:
        caller.variables |= {"PATH": f"{prefix}/bin:{caller.variables['PATH']}", "VIRTUAL_ENV": str(prefix)}
        caller.variables |= server.environment
        server.cut_downloads = 1000
        with caller.watch(*arguments) as terminal:
            assert terminal.process.wait(TEST_TIMEOUT_S) == 1
            terminal.wait()
            assert terminal.output.count("The hosts lack a package") == 1
            assert "optional" not in terminal.output
        server.cut_downloads = 3
        lines = caller.read_screen(*arguments)
    assert "1.0 hello" in lines, lines
    assert not any("lack" in line for line in lines), lines
    return {}


def check_verdicts(lab: Lab, directory: Path) -> dict[str, float]:
    """A host is idle for lack of calls, and then of files. Each verdict's command changes that."""
    lab.add_host("h1", cores=2, has_python=True, has_bubblewrap=True)
    caller = open_caller(lab, directory, files=50)
    caller.variables["SWARM_PROCESSES"] = "2"
    caller.read_screen("--on", "h1", "--no-local", "sleep.py", "1", "0")

    lines = caller.read_screen("--on", "h1", "sleep.py", "2", "10")
    assert lines[0].startswith("No calls are going to h1"), lines
    assert "at least 4 calls" in " ".join(lines), lines
    assert count_calls(caller.read_screen(*_read_advice(lines)[2:])) == {"h1": 2}

    lines = caller.read_screen("--on", "h1", "convert.py", "1")
    assert _read_advice(lines) == ["swarm", "hosts", "add", "h1"], lines
    files = caller.take_files()
    lines = caller.read_screen("--on", "h1", "--files", "out", "convert.py", "1")
    assert caller.take_files() == files
    assert count_calls(caller.read_screen(*_read_advice(lines)[2:])).keys() == {"h1"}
    assert caller.take_files() == files

    add_host(caller, "h1")
    caller.read_screen("--on", "h1", "convert.py", "1")
    assert caller.take_files() == files
    lines = caller.read_screen("--on", "h1", "convert.py", "1")
    assert count_calls(lines).keys() == {"h1"}, lines
    notices = [line for line in lines if not line.startswith("[")]
    assert len(notices) <= 4, lines
    return {"lines in a warm run": len(notices)}


def _read_advice(lines: list[str]) -> list[str]:
    (command,) = (line for line in lines if line.startswith("  swarm "))
    return shlex.split(command)


def check_homes(lab: Lab, directory: Path) -> dict[str, float]:
    """One home is read-only, and another allows no programs."""
    caller = open_caller(lab, directory)
    options = {"cores": 1, "has_python": True, "has_bubblewrap": True}
    for flag in ("ro", "noexec"):
        lab.add_host(flag, home=flag, daemons=[f"mount -o remount,bind,{flag} /home/user"], **options)
        assert "1" in caller.read_screen("--on", flag, "--no-local", "sleep.py", "1", "0")
    return {}


def check_caches(lab: Lab, directory: Path) -> dict[str, float]:
    """A home is full. Then a cleaner removes single files from the worker and an environment in /var/tmp."""
    caller = open_caller(lab, directory)
    host = lab.add_host("full", home_bytes=1 << 20, cores=1, has_python=True, has_bubblewrap=True)
    arguments = ("--on", "full", "--no-local", "parse.py")
    assert "[0, 1, 2, 3]" in caller.read_screen(*arguments)
    wait_until_clean(lab)
    for pattern in ("lxml/etree.*.so", "trio/_sync.py"):
        paths = list(host.path("/var/tmp").rglob(pattern))
        assert paths
        for path in paths:
            path.unlink()
    assert "[0, 1, 2, 3]" in caller.read_screen(*arguments)
    return {}


#: A library that makes every lock below /home fail, as on NFS without its lock daemon.
_NO_LOCKS = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
long readlink(const char *, char *, size_t);
static int refuses(int fd) {
    char link[32], path[6] = "";
    sprintf(link, "/proc/self/fd/%d", fd);
    readlink(link, path, 5);
    return !strcmp(path, "/home") && (errno = ENOLCK);
}
#define WRAP(name, is_lock) int name(int fd, int command, long value) { \
    return (is_lock) && refuses(fd) ? -1 : ((int (*)(int, int, ...))dlsym(RTLD_NEXT, #name))(fd, command, value); }
WRAP(flock, 1) WRAP(lockf64, 1) WRAP(fcntl64, command >= 5 && command <= 7)
"""


def check_network_home(lab: Lab, directory: Path) -> dict[str, float]:
    """Two login nodes share a home without locks. The first crashes, and the second continues its run."""
    caller = create_caller(directory, files=24)
    library = caller.directory / "no_locks.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=_NO_LOCKS, text=True, check=True)
    first, second = (lab.add_host(name, sees=list_shared(caller)) for name in ("login1", "login2"))
    for host in (first, second):
        host.path("/etc/ld.so.preload").write_text(str(library))
        assert "No locks" in host.run("flock", "file", "true").stderr
    expected, files = caller.run_plain("convert.py", "0")
    swarm = Path(sys.executable).with_name("swarm")
    argv = (swarm, "python", "--resume", "--on", "env SWARM_PROCESSES=1", "--no-local", "convert.py", "1")
    options = {"variables": {"PATH": f"{swarm.parent}:/usr/bin:/bin"}, "cwd": caller.directory}
    with caller.open_terminal(*first.command(*argv, **options)):
        until(lambda: len(list(caller.directory.glob("out/*"))) > 20, "most of the files")
        os.kill(first.pid, signal.SIGKILL)
    counts = []
    for _ in range(2):
        done = second.run(*argv, **options)
        assert done.stdout.strip() == expected, done.stderr
        reused = re.search(r"Reused the results of (\d+) of 24", done.stderr)
        assert reused, done.stderr
        counts.append(int(reused[1]))
    assert counts[0] >= 10, counts
    assert counts[1] == 24, counts
    assert caller.take_files() == files
    until(lambda: not list(second.path("/var/tmp").glob("task-swarm-roots-*/*")), "the removal of the local copy")
    return {"of 20 calls reused after the crash": counts[0]}
