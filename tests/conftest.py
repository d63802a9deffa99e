"""Fixtures and hooks shared by all tests.

Async tests under ``tests/rendezvous`` run on asyncio and all others on trio, unless they carry a mark of their own.
pytest-trio's trio mode is not used because it also marks synchronous tests.
"""

from __future__ import annotations

import gc
import inspect
import itertools
import logging
import os
import signal
import sys
import time
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
import structlog
import trio
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from trio.testing import MockClock

import swarm.peer  # noqa: F401 -- makes the bundled libp2p importable
from harness.forked_parsers import SERVER_VARIABLE, fork_parsers, running_parser_server
from harness.services.postgres import Postgres, postgres_cluster
from harness.unsynced import skip_ledger_syncs
from swarm.apps.functions.privacy import known
from swarm.system.process.retention import delete_tree

# Fixed examples and no deadlines make runs reproducible. ``--hypothesis-profile=search`` tries more, and new ones.
settings.register_profile("search", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("fixed", settings.get_profile("search"), derandomize=True, database=None, max_examples=40)
settings.load_profile("fixed")

# Without cached bytecode, each subprocess takes five seconds to start instead of one.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# A worker that accepts code tries every Python on its PATH, and pyenv's wrappers need seconds of CPU time for that.
os.environ["PATH"] = os.pathsep.join(
    os.path.dirname(sys.executable) if entry.endswith("pyenv/shims") else entry for entry in os.get_exec_path()
)

# Background jobs ignore SIGINT, and nohup ignores SIGHUP. The subprocesses that tests signal would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

# Frequent garbage collections are costly with thousands of tests and modules in memory.
gc.set_threshold(20_000)

# By default, structlog draws each traceback with all its local variables, which takes up to a second.
structlog.get_config()["processors"][-1].exception_formatter = structlog.dev.plain_traceback

skip_ledger_syncs()

# The search for secrets would take the suite for the user's program, and read all of its modules again in each test.
known._LIBRARY_PATHS += tuple(
    f"{Path(__file__).parents[1] / name}/" for name in ("harness", "rendezvous", "scripts", "tests")
)

ALLOWED_SETTINGS = frozenset({"SWARM_KUBO", "SWARM_NODEJS", "SWARM_SEAWEEDFS"})
_directory_numbers = itertools.count()


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide the user's SWARM_* and proxy variables."""
    for name in list(os.environ):
        if (name.startswith("SWARM_") and name not in ALLOWED_SETTINGS) or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.fixture(autouse=True)
def _clean_logs(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Undo the logging configuration of commands that run in the test process."""
    configure = structlog.configure
    monkeypatch.setattr(
        structlog, "configure", lambda **options: configure(**{**options, "cache_logger_on_first_use": False})
    )
    root = logging.getLogger()
    level = root.level
    yield
    for handler in [candidate for candidate in root.handlers if candidate.get_name() == "swarm"]:
        root.removeHandler(handler)
    root.setLevel(level)
    structlog.reset_defaults()


@pytest.fixture(scope="session", autouse=True)
def _protect_state(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep commands from recording their submissions and outputs in the user's home directory."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture
def tmp_path(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A directory that is deleted unless the test fails.

    pytest's own fixture would give the name to a later test, while a shared swarm or a cache still remembers it.
    """
    path = tmp_path_factory.mktemp(f"{request.node.originalname[:26]}{next(_directory_numbers):05}", numbered=False)
    failures = request.session.testsfailed
    yield path
    if request.session.testsfailed == failures:
        delete_tree(path)


@pytest.fixture
def autojump_clock(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> MockClock:
    """pytest-trio's clock, with a pause while a thread works.

    With that clock, Trio polls in a busy loop, which can keep the GIL from the thread for seconds.
    """
    convert = autojump_clock.deadline_to_sleep_time

    def convert_after_pause(deadline: float) -> float:
        if trio.to_thread.current_default_thread_limiter().borrowed_tokens:
            time.sleep(0.0001)
        return convert(deadline)

    monkeypatch.setattr(autojump_clock, "deadline_to_sleep_time", convert_after_pause)
    return autojump_clock


@pytest.fixture(scope="session", autouse=True)
def _fork_parsers() -> Iterator[None]:
    """Start the parsers' fork server before any test can count it among its own processes."""
    if sys.platform != "linux":
        yield
        return
    fork_parsers()
    with running_parser_server() as address, pytest.MonkeyPatch.context() as patch:
        patch.setenv(SERVER_VARIABLE, address)
        yield


@pytest.fixture(scope="session")
def postgres(needs_postgres: None) -> Iterator[Postgres]:
    """The session's cluster, started by the first test that needs it."""
    with postgres_cluster(durable=False) as cluster:
        yield cluster


@pytest.fixture
def postgres_database(postgres: Postgres) -> Iterator[str]:
    """The URL of a fresh ledger on PostgreSQL."""
    url = postgres.new_database()
    yield url
    postgres.drop(url)


def pytest_sessionstart() -> None:
    """Keep Hypothesis from drawing constants from imported modules, which depend on the other tests in the run."""
    if settings().derandomize:
        pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda path: False)


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(
    collector: pytest.Module | pytest.Class, name: str, obj: object
) -> Generator[None, object, object]:
    """Mark async tests before collection, which is when pytest-asyncio reads the marks."""
    if name.startswith("test") and inspect.isroutine(obj) and _is_async(obj):
        marks = {mark.name for mark in getattr(obj, "pytestmark", ())}
        marks |= {mark.name for mark in collector.iter_markers()}
        if not marks & {"trio", "asyncio"}:
            getattr(pytest.mark, _event_loop_for(collector.path))(obj)  # a mark is kept on the function itself
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from scanning the modules and tests, which last as long as the run."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """In CI, show each failure at once, because a run that reaches the time limit prints no summary."""
    if report.failed and os.environ.get("CI") == "true" and "PYTEST_XDIST_WORKER" not in os.environ:
        print(f"\nFAILED {report.nodeid}", *report.longreprtext.splitlines()[-20:], sep="\n", flush=True)


def _is_async(test: object) -> bool:
    """Return whether a test is a coroutine function, looking through Hypothesis's ``given``."""
    given = getattr(test, "hypothesis", None)
    return inspect.iscoroutinefunction(given.inner_test if given else test)


def _event_loop_for(path: Path) -> str:
    package = path.relative_to(Path(__file__).parent).parts[0]
    return "asyncio" if package == "rendezvous" else "trio"
