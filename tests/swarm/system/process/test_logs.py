"""Tests of log formatting, redaction and embedding."""

from __future__ import annotations

import datetime
import io
import json
import logging
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import structlog

from swarm.system.process.logs import MAX_LIBRARY_LINES, LineBudget, configure, is_secret_name, quieten_libraries


@pytest.fixture
def stream() -> Iterator[io.StringIO]:
    root = logging.getLogger()
    level = root.level
    buffer = io.StringIO()
    configure(level="info", stream=buffer)
    yield buffer
    for handler in [existing for existing in root.handlers if existing.get_name() == "swarm"]:
        root.removeHandler(handler)
    root.setLevel(level)
    structlog.reset_defaults()


def lines(stream: io.StringIO) -> list[dict[str, Any]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def test_numbers_that_json_lacks_become_null(stream: io.StringIO) -> None:
    structlog.get_logger().info("measured", rate=float("inf"), hosts={"a": [float("nan"), 1.5]})

    (line,) = lines(stream)
    assert (line["rate"], line["hosts"]) == (None, {"a": [None, 1.5]})


def test_each_line_is_a_json_object(stream: io.StringIO) -> None:
    structlog.get_logger().info("task_completed", task_id="0192", fence=4711)

    (line,) = lines(stream)
    assert line["event"] == "task_completed"
    assert (line["task_id"], line["fence"], line["level"]) == ("0192", 4711, "info")


def test_only_secrets_are_redacted(stream: io.StringIO) -> None:
    structlog.get_logger().info("enrolled", api_key="hunter2", invite="hunter2", key_id="12D3", peer_id="12D4")

    assert "hunter2" not in stream.getvalue()
    assert lines(stream)[0]["key_id"] == "12D3"
    assert lines(stream)[0]["peer_id"] == "12D4"


@pytest.mark.parametrize("name", ["api_key", "Authorization", "set-cookie", "peer_seed", "api_token", "eth_key"])
def test_secret_names_are_recognised(name: str) -> None:
    assert is_secret_name(name)


PROGRAM = """
import logging, sys
import structlog
from swarm.worker import Worker
{first}
try:
    Worker("root.example").run()
finally:
    structlog.get_logger().debug("dial_failed")
    structlog.get_logger().info("session_opened")
    logging.getLogger("a.library").warning("a library's")
"""


def run_program(first: str = "") -> subprocess.CompletedProcess[str]:
    """Run an application that embeds a worker with an invalid join link."""
    return subprocess.run(
        [sys.executable, "-c", PROGRAM.format(first=first)], capture_output=True, text=True, check=False
    )


@pytest.mark.slow
def test_embedded_worker_logs_json_and_shows_error_hint() -> None:
    result = run_program()
    assert result.stdout == ""
    assert "dial_failed" not in result.stderr
    logged = [json.loads(line)["event"] for line in result.stderr.splitlines() if line.startswith("{")]
    assert logged == ["session_opened", "library_logged"]
    assert result.stderr.endswith("a link looks like https://root.example/join#INVITE.KEYID\n")


@pytest.mark.slow
def test_existing_logging_configuration_is_preserved() -> None:
    handled = run_program("logging.basicConfig(format='theirs: %(message)s', stream=sys.stdout)")
    assert handled.stdout == "theirs: a library's\n"
    assert '"session_opened"' in handled.stderr
    assert "a library's" not in handled.stderr
    structured = run_program("structlog.configure(processors=[structlog.processors.KeyValueRenderer()])")
    assert "event='dial_failed'" in structured.stdout


OPENS_A_QUEUE = """
import logging, sys
import structlog
from swarm.errors import SwarmError
from swarm.queue import open_queue
from swarm.worker import Worker

def fails(call):
    try:
        call()
    except SwarmError:
        return
    raise AssertionError

fails(lambda: open_queue("http://127.0.0.1:9"))
structlog.get_logger().info("queue_opened")
structlog.get_logger().warning("root_trusted_on_first_use")
{then}
structlog.get_logger().info("session_opened")
logging.getLogger("httpx").info("theirs")
logging.getLogger("theirs").info("theirs")
"""


def run_queue(then: str) -> subprocess.CompletedProcess[str]:
    """Run an application that opens a queue before configuring its logging."""
    return subprocess.run(
        [sys.executable, "-c", OPENS_A_QUEUE.format(then=then)], capture_output=True, text=True, check=True
    )


@pytest.mark.slow
def test_open_queue_does_not_configure_stdlib_logging() -> None:
    result = run_queue("logging.basicConfig(level=logging.INFO, stream=sys.stdout, format='%(name)s: %(message)s')")
    assert result.stdout.splitlines() == ["httpx: theirs", "theirs: theirs"]
    assert [json.loads(line)["event"] for line in result.stderr.splitlines()] == ["root_trusted_on_first_use"]


@pytest.mark.slow
def test_later_structlog_configuration_replaces_fallback() -> None:
    result = run_queue("structlog.configure(processors=[structlog.processors.KeyValueRenderer()])")
    assert result.stdout == "event='session_opened'\n"
    result = run_queue('fails(Worker("root.example").run)')
    assert result.stdout == ""
    logged = [json.loads(line)["event"] for line in result.stderr.splitlines()]
    assert logged == ["root_trusted_on_first_use", "session_opened", "library_logged"]


def test_lower_levels_are_dropped(stream: io.StringIO) -> None:
    structlog.get_logger().debug("turn_sent")

    assert stream.getvalue() == ""


def test_library_noise_is_dropped_but_errors_are_kept(stream: io.StringIO) -> None:
    logging.getLogger("libp2p").propagate = False  # as its import does
    quieten_libraries()

    logging.getLogger("libp2p.kad_dht.kad_dht").warning("Failed to read DHT message")
    logging.getLogger("libp2p.transport.tcp.tcp").error("dial failed")
    logging.getLogger("libp2p.stream_muxer.yamux.yamux").error("TCP connection reset by remote peer")
    logging.getLogger("libp2p.host").error("broken")

    (line,) = lines(stream)
    assert (line["event"], line["said"], line["library"]) == ("library_logged", "broken", "libp2p.host")


def test_non_json_values_are_logged(stream: io.StringIO) -> None:
    log = structlog.get_logger().bind(wait_s=float("inf"), day=datetime.date(2024, 7, 1))
    log.info("deposited", amount_wei=10**30, directory=Path("/tmp"), ids=frozenset({1}))

    (line,) = lines(stream)
    assert line["amount_wei"] == 10**30
    assert "/tmp" in line["directory"]
    assert (line["wait_s"], line["day"]) == (None, "2024-07-01")


def test_closed_stream_does_not_raise(stream: io.StringIO) -> None:
    stream.close()

    structlog.get_logger().info("task_completed")


def test_line_includes_traceback(stream: io.StringIO) -> None:
    try:
        raise ValueError("boom")
    except ValueError:
        structlog.get_logger().exception("executor_broke")

    assert "ValueError: boom" in lines(stream)[0]["exception"]


def test_terminal_traceback_omits_local_variables() -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    terminal = Terminal()
    configure(stream=terminal)
    api_key = "hunter" + "2"
    try:
        raise ValueError(f"boom {len(api_key)}")
    except ValueError:
        structlog.get_logger().exception("executor_broke")
    finally:
        configure(stream=io.StringIO())
        logging.getLogger().handlers[:] = [h for h in logging.getLogger().handlers if h.get_name() != "swarm"]
        structlog.reset_defaults()

    assert "ValueError: boom 7" in terminal.getvalue()
    assert "hunter2" not in terminal.getvalue()


def test_peer_triggered_library_logs_are_rate_limited(stream: io.StringIO) -> None:
    noisy, other = logging.getLogger("libp2p.kad_dht.utils"), logging.getLogger("alembic.runtime")
    for n in range(1000):
        noisy.error("nonsense %d", n)
    for _ in range(3 * MAX_LIBRARY_LINES):
        other.warning("ours")

    libraries = [line["library"] for line in lines(stream)]
    assert libraries.count("libp2p.kad_dht.utils") == MAX_LIBRARY_LINES
    assert libraries.count("alembic.runtime") == 3 * MAX_LIBRARY_LINES


def test_line_budget_reports_suppressed_count() -> None:
    now = 0.0
    budget = LineBudget(3, per_s=60.0, clock=lambda: now)

    assert [budget.take() for _ in range(5)] == [0, 0, 0, None, None]
    now = 59.0
    assert budget.take() is None
    now = 60.0
    assert [budget.take() for _ in range(4)] == [3, 0, 0, None]
