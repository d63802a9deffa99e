"""The choice between two copies of bubblewrap, and the advice if it does not start."""

import subprocess
import sys

import pytest

from harness.package_index import write_files
from swarm.apps.functions.worker.pythons import BASE_PYTHON
from swarm.apps.functions.worker.sandbox import Sandbox, choose_bubblewrap
from swarm.apps.functions.worker.system_settings import find_private, list_settings
from swarm.system.process import apparmor


@pytest.mark.parametrize(
    ("version", "has_bundled", "expected"),
    [("0.8.0", True, "system"), ("0.11.0", True, "system"), ("0.6.1", True, "bundled"), ("0.6.1", False, "system")],
)
def test_the_systems_copy_wins_unless_it_is_too_old(tmp_path, version, has_bundled, expected):
    system = tmp_path / "system"
    system.write_text(f"#!/bin/sh\necho bubblewrap {version}\n")
    system.chmod(0o755)
    if has_bundled:
        (tmp_path / "bundled").touch()

    assert choose_bubblewrap(str(system), tmp_path / "bundled") == str(tmp_path / expected)


def test_a_system_without_bubblewrap_uses_the_bundled_copy_if_there_is_one(tmp_path):
    bundled = tmp_path / "bundled"
    assert choose_bubblewrap(None, bundled) is None
    bundled.touch()
    assert choose_bubblewrap(None, bundled) == str(bundled)


CHECK_SANDBOX = """
from swarm.errors import ConfigurationError
from swarm.apps.functions.worker.sandbox import Sandbox

try:
    Sandbox().check()
except ConfigurationError as error:
    print(error.hint)
"""


@pytest.mark.slow
@pytest.mark.sandbox
@pytest.mark.parametrize("is_restrictive", [False, True])
def test_failed_sandbox_names_apparmor_only_if_it_restricts_namespaces(is_restrictive):
    # In new namespaces, this imitates the setting. With a part of /proc covered, no sandbox can mount its own.
    setting = f"echo {is_restrictive:d} >/proc/sys/kernel/apparmor_restrict_unprivileged_userns"
    script = f'mount -t tmpfs none /proc/sys/kernel && {setting} && exec "$0" -c "$1"'
    hint = subprocess.check_output(["unshare", "-Urm", "sh", "-c", script, sys.executable, CHECK_SANDBOX], text=True)

    assert "--sandbox off" in hint
    assert hint.startswith(apparmor.choose_remedy()) == is_restrictive


@pytest.mark.sandbox
@pytest.mark.parametrize("grant", ["usr/relative", "usr/absolute", "usr/chain", "usr/outside", "usr/outside/lib"])
def test_granted_link_within_another_shared_directory_works(tmp_path, grant):
    for directory in ("usr/cuda-13", "opt/cuda-13"):
        (tmp_path / directory / "lib").mkdir(parents=True)
        for name in ("version", "lib/version"):
            (tmp_path / directory / name).write_text("13")
    (tmp_path / "opt/secret").touch()
    (tmp_path / "opt/cuda").symlink_to("cuda-13")
    links = {"relative": "cuda-13", "absolute": tmp_path / "usr/cuda-13", "chain": "outside", "outside": "../opt/cuda"}
    for name, target in links.items():
        (tmp_path / "usr" / name).symlink_to(target)

    sandbox = Sandbox(grants=(str(tmp_path / "usr"), str(tmp_path / grant)))
    script = ["/bin/sh", "-c", 'cat "$0/version" && test ! -e "$1"', tmp_path / grant, tmp_path / "opt/secret"]
    assert subprocess.check_output([*sandbox.build_command(BASE_PYTHON, ()), *script]) == b"13"


def test_settings_are_shared_without_their_private_files(tmp_path):
    token = "GITHUB_PAT=ghp_" + "q8Zr2LmX0vT5nB7kD3wY9cF1hJ6sA4eG2pUo"
    write_files(tmp_path, {"R/Renviron": "R_PAPERSIZE=a4", "R/Renviron.site": token, "R/own/file": "", "pip.conf": ""})
    (tmp_path / "R/own").chmod(0o750)

    assert list_settings(str(tmp_path)) == [f"{tmp_path}/R"]
    assert sorted(find_private(f"{tmp_path}/R")) == [f"{tmp_path}/R/Renviron.site", f"{tmp_path}/R/own"]
