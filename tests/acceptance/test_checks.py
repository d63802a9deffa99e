"""A short form of each script in ``scripts/checks``, so that none breaks unnoticed between its full runs."""

import signal
import subprocess
import sys

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from harness.tied import tied

pytestmark = pytest.mark.exhaustive

#: The arguments and the services of each check. The arguments lift any limit on speed.
SHORT_FORMS = {
    "archive": ("--pages 20", ["kubo"]),
    "cluster": (f"root --slack {TEST_TIMEOUT_S}", ["netns", "postgres", "s3", "superuser"]),
    "dead_hosts": ("--hosts 18 --silent 0", ["netns"]),
    "file_limits": ("full", ["netns", "sandbox", "sshd", "superuser"]),
    "flood": ("40 --together 8 --seed 1 --allow-growth", []),
    "internet": (f"wrong-key --limit {TEST_TIMEOUT_S}", ["netns"]),
    "kill_crawl": ("2 --products 100 --workers 1 --seed 1", []),
    "kill_root": ("2 --seed 1", ["hardhat"]),
    "kill_scheduler": ("20 --minutes 1", ["kubo", "postgres"]),
    "lab": ("bad-inputs", []),
    "load": ("connect --workers 5", ["postgres", "s3"]),
    "mcp": ("client", []),
    "mutate": (
        "--only rendezvous/ledger/policy/collateral.py --nice 0"
        " --tests tests/rendezvous/ledger/policy/test_collateral.py"
        " --tests tests/rendezvous/ledger/policy/test_constants.py",
        [],
    ),
    "network": ("--workers 2 --partition 2 --away 2 --calm 2 --rate 2 --seed 1", ["netns", "superuser"]),
    "owner_limits": ("cap --page-bytes 200000", []),
    "proxies": ("local-crawl", ["netns", "proxy", "superuser"]),
    "simulate_chain": ("1 --jobs 1", []),
    "simulate_fields": ("--seeds 1", []),
    "simulate_filters": ("--runs 4", []),
    "simulate_liars": ("--seeds 1", []),
    "soak": ("--minutes 0.1 --rate 10 --workers 1 --allow-growth", []),
    "stalls": (f"root-killed --limit {TEST_TIMEOUT_S}", ["browser", "netns"]),
}
#: What each of these checks would have to download.
DOWNLOADS = {
    "conversion": "packages from Debian and npm",
    "cpython_executor": "CPython's tests, unless the interpreter has them",
    "each_lines": "packages from Debian",
    "environments": "interpreters from conda-forge, and packages from PyPI",
    "gaps": "packages from PyPI",
    "geth": "geth",
    "hosts": "the hosts' Python and packages",
    "install": "interpreters, installers and the project's dependencies",
    "joblib_tests": "the worker's packages from PyPI",
    "real_login": "web applications",
    "real_pagination": "web applications",
    "real_sites": "web applications",
    "recipes": "a separate installation of Scrapy",
    "rendering": "packages from npm",
    "result_types": "packages from PyPI",
    "resuming": "h5py and Pillow",
    "same_result": "the worker's packages from PyPI",
    "whole_programs": "packages from PyPI",
}
#: The file that already runs each of these checks.
RUN_ELSEWHERE = {
    "generated_programs": "tests/acceptance/test_generated_programs.py",
    "ordinary_user": "scripts/dev/run_tests.py",
    "simulate": "scripts/dev/run_tests.py",
    "wheels": "scripts/dev/run_tests.py",
}


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        pytest.param(name, arguments, id=name, marks=[getattr(pytest.mark, service) for service in services])
        for name, (arguments, services) in SHORT_FORMS.items()
    ],
)
def test_short_form_passes(name, arguments):
    command = [sys.executable, f"scripts/checks/{name}", *arguments.split()]
    # An interrupted check stops its servers and removes its namespaces.
    with subprocess.Popen(tied(command, death_signal=signal.SIGINT), cwd=PROJECT) as process:
        try:
            assert process.wait(3 * TEST_TIMEOUT_S) == 0
        finally:
            process.send_signal(signal.SIGINT)
