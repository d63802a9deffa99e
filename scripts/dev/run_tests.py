"""The checks and tests that each option of ``scripts/test`` runs."""

from __future__ import annotations

import argparse
import difflib
import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from textwrap import indent
from typing import Final, NoReturn

import attrs

from harness.checkout import list_project_files
from harness.services.catalogue import SERVICES, add_server_directories
from scripts.dev.installer import CACHE
from swarm.system.platform.resources import count_cores

CORES: Final = count_cores()
#: Far above the threshold for ``slow``, because a cheap test occasionally measures over a second.
QUICK_TEST_LIMIT_S: Final = 5
PROGRESS: Final = Path(".pytest_cache/passed")
PYTEST_NO_TESTS: Final = 5
#: Clones share this cache, because mypy needs minutes without one. It compares the files by their contents.
MYPY_CACHE: Final = shlex.quote(str(CACHE / "mypy"))

RUFF: Final = {"lint": "ruff check", "format": "ruff format --check"}
STATIC_CHECKS: Final = {
    "types": f"mypy --cache-dir {MYPY_CACHE}/linux",
    "imports": "lint-imports",
    "complexity": "python scripts/dev/complexity.py",
    "locks": "python scripts/lock.py --check",
    "docs": "python scripts/docs.py --check",
}
#: The longest come first, so that no core waits for the last one.
CI_CHECKS: Final = {
    "drop-ins on Python 3.11": (
        f"scripts/dev/oldest_python -q -n{CORES} --dist=loadgroup --require-services"
        " -m 'not exhaustive and not other_python' tests/swarm/apps/programs"
        " --ignore=tests/swarm/apps/programs/files --ignore=tests/swarm/apps/programs/hosts"
        " tests/acceptance/test_hosts.py::test_a_file_that_the_script_never_closes_is_complete"
        " tests/upgrade/test_stored_drop_ins.py tests/acceptance/test_supplied_python.py"
        "::test_one_line_gives_a_sandboxed_worker_that_runs_a_paid_call_on_another_python"
    ),
    "the demo, for an ordinary user of Python 3.15": "scripts/checks/ordinary_user --python 3.15 ./scripts/demo",
    **STATIC_CHECKS,
    "types on Windows": f"mypy --cache-dir {MYPY_CACHE}/windows --config-file scripts/dev/mypy_windows.toml",
    "wheels": "scripts/checks/wheels",
    "contract": "scripts/contract/test",
    "drop-ins on Python 3.15": (
        "scripts/dev/newest_python -q -m 'not long and not exhaustive' tests/swarm/content tests/swarm/apps/programs"
        " --ignore=tests/swarm/apps/programs/files --ignore=tests/swarm/apps/programs/hosts"
    ),
    "8 simulated swarms": "scripts/checks/simulate 8 --jobs 1",
}
RELEASE_CHECKS: Final = {
    "200 simulated swarms": "scripts/checks/simulate 200 --jobs 1",
    "the tests, for an ordinary user of Python 3.14": "scripts/checks/ordinary_user --python 3.14 ./scripts/test",
}

#: Each file stays in one process, so that its fixtures are created once. Every process must collect all tests.
#: Even the quick tests wait for a third of their time.
BY_FILE: Final = ("-q", f"-n{CORES + 1}", "--dist=loadfile", "--no-loadscope-reorder")
#: Slow tests spend half of their time waiting for processes, so more of them run than there are cores.
BY_GROUP: Final = (f"-n{CORES + 3}", "--dist=loadgroup", "--durations=0", "--durations-min=60")


@attrs.frozen
class Plan:
    """The checks and tests of one option.

    Args:
        checks: The commands that run before the tests, by name.
        markers: The expression that selects the tests.
        options: Further options for pytest.
        services: The services to prepare first. If there are any, a missing service is an error.
    """

    checks: Mapping[str, str]
    markers: str = ""
    options: Sequence[str] = ()
    services: Sequence[str] = ()


CI_SERVICES: Final = tuple(name for name, service in SERVICES.items() if not service.is_exhaustive)
DEFAULT: Final = Plan(RUFF, "not long", (*BY_FILE, "--count-left-out"), ("hardhat", "kubo"))
SELECTED: Final = Plan(RUFF | STATIC_CHECKS)
PLANS: Final = {
    "quick": Plan(RUFF | STATIC_CHECKS, "not long and not hardhat", DEFAULT.options),
    "long": Plan(CI_CHECKS, "long and not exhaustive", BY_GROUP, CI_SERVICES),
    "exhaustive": Plan(RELEASE_CHECKS, "exhaustive", BY_GROUP, tuple(SERVICES)),
    "all": Plan(RUFF | RELEASE_CHECKS | CI_CHECKS, "", BY_GROUP, tuple(SERVICES)),
}


def fail(*lines: str) -> NoReturn:
    sys.exit("error: " + "\n       ".join(lines))


def prepare_services(names: Sequence[str], *, may_install_packages: bool) -> None:
    """Install the services, or exit before any test has run."""
    services = [SERVICES[name] for name in names]
    if os.geteuid() != 0 and any(service.needs_root for service in services):
        fail(
            "some of these tests need root, to create hosts and users",
            "without root, leave out the option, and name any further tests by path",
        )
    if packages := sorted({package for service in services for package in service.list_missing_packages()}):
        if not (may_install_packages and shutil.which("apt-get")):
            fail("these tests need system packages; on Debian, run:", f"apt-get install {' '.join(packages)}")
        install_packages(packages)
    for service in services:
        if service.installer is not None and subprocess.call([service.installer], stdout=subprocess.DEVNULL):
            sys.exit(1)  # the installer has printed the cause


def install_packages(packages: Sequence[str]) -> None:
    print(f"installing {' '.join(packages)} with apt-get …", flush=True)
    # RUNLEVEL keeps apt from starting the servers. The tests start their own.
    apt = "env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get -qq"
    for command in (f"{apt} update", f"{apt} install -y --no-install-recommends {' '.join(packages)}"):
        done = capture(command)
        if done.returncode:
            fail("apt-get could not install the packages", *done.stdout.splitlines()[-20:])


def capture(command: str) -> subprocess.CompletedProcess[str]:
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(shlex.split(command), errors="replace", check=False, **streams)


def open_progress() -> Path:
    """Return the file that lists what has passed with exactly this code and this Python."""
    digest = hashlib.sha256(sys.version.encode())
    for file in list_project_files():
        digest.update(bytes(file) + hashlib.sha256(file.read_bytes()).digest())
    path = PROGRESS / digest.hexdigest()
    if path.exists():
        print(f"continuing: {len(path.read_text().splitlines()):,} tests and checks have already passed", flush=True)
        return path
    if PROGRESS.exists():
        print("starting again, because the code has changed since the unfinished run", flush=True)
        shutil.rmtree(PROGRESS)
    PROGRESS.mkdir(parents=True)
    path.touch()
    return path


def run_checks(checks: Mapping[str, str], progress: Path) -> list[str]:
    """Run the checks that have not passed yet, and return the names of those that fail."""
    passed = progress.read_text().splitlines()
    names = [name for name in checks if name not in passed]

    def run_check(name: str) -> bool:
        started = time.monotonic()
        done = capture(checks[name])
        if done.returncode:
            print(f"FAILED  {name}: {checks[name]}\n{indent(done.stdout, ' ' * 8)}", flush=True)
            return False
        print(f"ok      {name} ({time.monotonic() - started:.0f} s)\n", end="", flush=True)
        with progress.open("a") as file:
            file.write(f"{name}\n")
        return True

    with ThreadPoolExecutor(CORES + 1) as pool:
        return [name for name, has_passed in zip(names, pool.map(run_check, names), strict=True) if not has_passed]


def run_pytest(arguments: Sequence[str]) -> int:
    with subprocess.Popen([sys.executable, "-m", "pytest", *arguments]) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            process.wait()  # it got the signal too, and is stopping its servers
            raise


def run_plan(plan: Plan, arguments: Sequence[str], *, is_resumable: bool) -> None:
    options = [*plan.options, "-m", plan.markers]
    if plan.services:
        options.append("--require-services")
    progress = Path(os.devnull)
    if is_resumable:
        progress = open_progress()
        options.append(f"--passed-file={progress.absolute()}")
    # A sandbox cannot write bytecode, so each one would compile the modules that have changed since the set-up.
    capture("python -m compileall -q swarm rendezvous")
    failed = run_checks(plan.checks, progress)
    exit_code = run_pytest([*options, *arguments])
    if exit_code and not (is_resumable and exit_code == PYTEST_NO_TESTS):
        failed.append("the tests; repeat the failed ones with pytest --lf")
    if failed:
        fail("these did not pass:", *failed)
    if is_resumable:
        shutil.rmtree(PROGRESS)


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/test", add_help=False, allow_abbrev=False)
    group = parser.add_mutually_exclusive_group()
    for name in PLANS:
        group.add_argument(f"--{name}", dest="plan", action="store_const", const=name)
    options, arguments = parser.parse_known_args()
    for argument in arguments:  # pytest would reject a misspelled option only after the checks
        if similar := difflib.get_close_matches(argument, [f"--{name}" for name in PLANS], cutoff=0.85):
            fail(f"unknown option {argument}; did you mean {similar[0]}?")
    plan = PLANS.get(options.plan, SELECTED if arguments else DEFAULT)
    if arguments and options.plan == "all":
        fail("--all runs everything, and takes no further arguments", "to select tests, leave it out")
    if arguments and plan.services:
        print("running only tests, without the other checks, because there are arguments for pytest", flush=True)
        plan = attrs.evolve(plan, checks={})
    is_ci = os.environ.get("CI") == "true"
    if is_ci:
        arguments.append("--cpu-report")
    if is_ci and plan is DEFAULT:
        arguments.append(f"--cpu-limit={QUICK_TEST_LIMIT_S}")
    os.environ["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()])
    add_server_directories()
    prepare_services(plan.services, may_install_packages=is_ci or options.plan == "all")
    run_plan(plan, arguments, is_resumable=options.plan == "all")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
