"""Acceptance test fixtures. The report of a failed test includes the end of each process's log."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.caller import Caller, create_environment
from harness.code_swarm import CodeSwarm
from harness.lab_hosts import Lab, open_lab
from harness.lab_hosts.caller import add_host, create_caller, prepare_caller
from harness.package_index import write_files
from harness.scene import Scene
from harness.services.hardhat import Hardhat, running_hardhat


@pytest.fixture(scope="session")
def hardhat(needs_hardhat: None) -> Iterator[Hardhat]:
    """Start a separate chain, because ``tests/rendezvous/chain`` moves its chain's clock forward."""
    with running_hardhat() as node:
        yield node


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    with Scene(tmp_path) as current_scene:
        yield current_scene


@pytest.fixture(scope="session")
def installation(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What callers share: a cache, and an environment with joblib, tqdm and an old attrs, but not this project."""
    directory = tmp_path_factory.mktemp("installation")
    site = create_environment(directory / "venv", "cloudpickle", "joblib", "tqdm")
    write_files(site, {"attr/__init__.py": "AGE = 21"})
    (directory / "runtimes").mkdir()
    return directory


@pytest.fixture
def caller(tmp_path: Path, installation: Path) -> Iterator[Caller]:
    """A user in a new home directory, without a login. Add ``lab``, ``host_project`` or ``ssh_hosts`` for workers."""
    home = tmp_path / "caller"
    (home / ".cache/task-swarm").mkdir(parents=True)
    (home / ".cache/task-swarm/runtimes").symlink_to(installation / "runtimes")
    with Caller(home, {"HOME": str(home), "TZ": "Asia/Tokyo", "LAB_TOKEN": "planted-token-value"}) as user:
        user.activate(installation / "venv")
        yield user


@pytest.fixture(scope="session")
def code_swarm(tmp_path_factory: pytest.TempPathFactory, needs_sandbox: None) -> Iterator[CodeSwarm]:
    with Scene(tmp_path_factory.mktemp("code_swarm")) as shared_scene:
        yield CodeSwarm(shared_scene)


@pytest.fixture
def lab(code_swarm: CodeSwarm, request: pytest.FixtureRequest) -> CodeSwarm:
    """The session's swarm, without the workers and jobs of earlier tests. The test's ``caller`` is logged in."""
    code_swarm.reset()
    if "caller" in request.fixturenames:
        code_swarm.log_in(request.getfixturevalue("caller"))
    return code_swarm


@pytest.fixture
def own_lab(scene: Scene, caller: Caller, needs_sandbox: None) -> CodeSwarm:
    """A new swarm, for a test that changes it permanently."""
    swarm = CodeSwarm(scene)
    swarm.log_in(caller)
    return swarm


@pytest.fixture
def host_project(caller: Caller, tmp_path: Path) -> None:
    """Move the caller to a project for ``--on``, with this process's environment."""
    prepare_caller(caller, tmp_path, files=4)
    caller.forks = True


@pytest.fixture(scope="session")
def host_lab(
    tmp_path_factory: pytest.TempPathFactory, needs_netns: None, needs_sandbox: None, needs_sshd: None
) -> Iterator[Lab]:
    """Start three hosts that share an installation. Use the ``xdist_group`` "ssh_hosts", because installing is slow."""
    with open_lab(tmp_path_factory.mktemp("host_lab")) as hosts:
        hosts.add_host("box", has_python=True, has_bubblewrap=True, cores=1)
        hosts.add_host("other", has_python=True, has_bubblewrap=True, cores=1)
        hosts.add_host("strict", has_python=True, has_user_namespaces=False, cores=1)
        yield hosts


@pytest.fixture(scope="session")
def ssh_lab(tmp_path_factory: pytest.TempPathFactory, host_lab: Lab) -> Caller:
    """The user who has added ``box`` and ``strict``."""
    user = create_caller(tmp_path_factory.mktemp("ssh_lab"), host_lab.variables)
    add_host(user, "box")
    add_host(user, "strict")
    return user


@pytest.fixture
def ssh_hosts(caller: Caller, host_project: None, ssh_lab: Caller) -> None:
    """Give the caller the session's hosts. Use the ``xdist_group`` of this name, because their set-up is slow."""
    caller.variables["PATH"] = ssh_lab.variables["PATH"]
    shutil.copytree(ssh_lab.variables["XDG_CONFIG_HOME"], caller.variables["XDG_CONFIG_HOME"])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> object:
    report = yield
    fixtures = getattr(item, "funcargs", {})
    current_scene = fixtures["code_swarm"].scene if "code_swarm" in fixtures else fixtures.get("scene")
    if report.when == "call" and report.failed and isinstance(current_scene, Scene):
        report.sections.append(("process logs", current_scene.tails()))
    return report
