"""The launcher and the service that the line of 0.7.0 has installed run today's worker, with the same identity."""

import json
import re
import shlex
import sys

import pytest

import swarm
from harness.one_line import INSTALLATION
from harness.patience import TEST_TIMEOUT_S
from harness.scene import AWAIT_NOBODY, noop, until
from swarm.worker.last_run import read_options
from tests.upgrade.recordings import extract_recording
from tests.upgrade.store_functions import ROOT_OPTIONS
from tests.upgrade.store_installation import DATA, HOME, HOST, PAYOUT, PORT, UNIT

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("recorded-installation")]


def write_program(path, script):
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.fixture
def home(scene):
    """The recorded home directory in its new place, with today's code as its installed version."""
    extract_recording("format_8.installation.tar.xz", scene.directory)
    home = scene.directory / "home"
    for path in (home / UNIT, home / INSTALLATION / "swarm-worker"):
        path.write_text(path.read_text().replace(f"{HOME}/", f"{home}/"))
    write_program(home / INSTALLATION / "bin/python", f'exec {shlex.quote(sys.executable)} "$@"')
    return home


def build_environment(home):
    return {"HOME": str(home), "XDG_CONFIG_HOME": str(home / ".config"), "XDG_DATA_HOME": str(home / ".local/share")}


def test_service_rejoins_its_swarm_as_the_same_worker(scene, home):
    keys = {name: (home / DATA / name).read_bytes() for name in ("eth.key", "peer.key", "instance")}
    options = read_options(home / DATA)
    root = scene.root(*ROOT_OPTIONS, host=HOST, port=PORT, waits=AWAIT_NOBODY)
    command = shlex.split(re.search(r"(?m)^ExecStart=:(.*)", (home / UNIT).read_text())[1])

    service = scene.start("service", command, env=build_environment(home))

    job = root.api.submit([noop(more={"requires": {"labels": ["eu"]}})])["job"]
    assert root.api.wait_done(job, guard=[service])["counts"] == {"completed": 1}
    [worker] = root.api.workers()
    assert (worker["address"], worker["payout"]) == (json.loads(keys["eth.key"])["address"], PAYOUT)
    assert (worker["name"], worker["version"]) == ("kitchen pc", swarm.__version__)
    assert worker["credit"]["tasks"] == 2  # one is from before the upgrade
    until(lambda: root.api.workers()[0]["credit"].get("name") == "Ada's lab", "the credited name")
    assert {name: (home / DATA / name).read_bytes() for name in keys} == keys
    assert options["label"] == "--label=eu"
    assert read_options(home / DATA) == options


def test_launcher_finds_and_removes_the_service(scene, home):
    write_program(scene.directory / "systemctl", "exit 0")
    environment = {**build_environment(home), "PATH": str(scene.directory)}

    launcher = scene.start("launcher", [str(home / INSTALLATION / "swarm-worker"), "remove-service"], env=environment)

    assert launcher.wait(TEST_TIMEOUT_S) == 0, launcher.tail()
    assert not (home / UNIT).exists()
    assert (home / DATA / "eth.key").exists()
