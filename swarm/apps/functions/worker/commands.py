"""The commands of a build, which run within the owner's limits and end with the worker."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import attrs
import structlog
import trio
import uv

from swarm.apps.functions.presence import get_activity
from swarm.apps.functions.process import STOP_WAIT_S, is_stop_code
from swarm.apps.functions.watch import BuildProcess, Watch
from swarm.apps.functions.worker.downloads import DownloadProxy
from swarm.content.call_reports import encode_report
from swarm.executors.base import TaskFailed
from swarm.executors.tracebacks import mask_text
from swarm.model import Reason
from swarm.system.net.proxy import describe_ignored_proxy
from swarm.system.platform import processes
from swarm.system.process.exception_groups import leaf_exceptions
from swarm.worker.inputs.cache import Workspace
from swarm.worker.preparations import get_progress
from swarm.worker.settings import MIN_BYTES_PER_S
from swarm.worker.traffic import Traffic

#: A command gets this long, and the time that its downloads would take at the lowest bandwidth limit.
TIMEOUT_S: Final = 1800.0
#: A workspace is measured whenever the disk has filled by this fraction of the limit, and at this interval.
MEASURE_STEP: Final = 0.05
MEASURE_INTERVAL_S: Final = 10.0
#: The disk is checked often enough for a command that writes at this rate.
WRITE_BYTES_PER_S: Final = 1e9
_MAX_OUTPUT_BYTES: Final = 4000
#: It runs a command at low priority, until its own standard input closes.
_LAUNCHER: Final = """import runpy, subprocess, sys
processes = runpy.run_path(sys.argv[1])
processes["kill_group_on_close"](0)
processes["lower_priority"](10)
code = subprocess.call(sys.argv[2:], stdin=subprocess.DEVNULL)
sys.exit(code if code >= 0 else processes["SIGNAL_BASE"] - code)"""

log = structlog.get_logger()


class CommandKilled(TaskFailed):
    """A command was killed at the memory limit."""


@attrs.frozen
class Commands:
    """The runner of commands.

    Attributes:
        variables: The owner's environment variables, which may configure uv's indexes.
        on_received: Gets the size of each chunk that a command downloads.
    """

    variables: Mapping[str, str]
    max_disk_bytes: int
    traffic: Traffic | None
    on_received: Callable[[int], object]
    watch: Watch

    async def run(self, command: Sequence[str], growing: Workspace, **variables: str) -> tuple[int, str]:
        """Run a command, and return its exit code and the end of its output.

        Raises:
            TaskFailed: It took too much time or memory, or the workspace that it fills has outgrown the disk limit.
            TaskDeferred: The monthly traffic cap has been reached.
        """
        timeout = trio.move_on_after(TIMEOUT_S)
        proxy = DownloadProxy(
            partial(self._receive, timeout), is_limited=self.traffic is not None, on_error=self._report_error
        )
        try:
            with timeout:
                async with trio.open_nursery() as nursery:
                    if command[0] == uv.find_uv_bin():
                        variables |= await self._start_proxy(proxy, nursery)
                    variables = {**self.variables, **variables}
                    variables.pop("UV_COMPILE_BYTECODE", None)  # it can conflict with the command's options
                    exit_code, output = await self._execute(command, growing, variables)
                    nursery.cancel_scope.cancel()
                    return exit_code, f"{proxy.error}\n{output}".strip()
        except ExceptionGroup as group:  # several connections can reach the cap together
            raise leaf_exceptions(group)[0] from None
        raise build_error(f"installing the code's packages took more than {TIMEOUT_S / 60:g} minutes")

    async def _start_proxy(self, proxy: DownloadProxy, nursery: trio.Nursery) -> dict[str, str]:
        if describe_ignored_proxy(self.variables) is None:
            return await proxy.start(nursery)
        reason = "the worker cannot count package downloads, because its proxy is not an http:// proxy"
        if self.traffic is not None:
            raise build_error(reason)
        log.info("packages_not_metered", reason=reason)
        return {}

    def _report_error(self, error: str) -> None:
        get_progress().error = mask_text(error, self.variables)

    async def _receive(self, timeout: trio.CancelScope, size_bytes: int) -> None:
        timeout.deadline += size_bytes / MIN_BYTES_PER_S
        await self.count_download(size_bytes)

    async def count_download(self, size_bytes: int) -> None:
        """Charge a chunk to the owner's limits, and wait until more may be read."""
        self.on_received(size_bytes)
        get_activity().presence.downloaded_bytes += size_bytes
        get_progress().add_received(size_bytes)
        if self.traffic is not None:
            await self.traffic.receive(size_bytes, prepaid_bytes=0.0)

    async def _execute(self, command: Sequence[str], growing: Workspace, variables: dict[str, str]) -> tuple[int, str]:
        with tempfile.TemporaryFile() as output:
            process = await trio.lowlevel.open_process(
                [sys.executable, "-I", "-S", "-c", _LAUNCHER, processes.__file__, *command],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                cwd=growing.path.parent,
                env=variables,
                start_new_session=True,
            )
            build = BuildProcess(process.pid)
            self.watch.add_build(build)
            try:
                while True:
                    exit_code = await self._wait_for_growth(process, growing)
                    _signal_group(process, signal.SIGSTOP)  # it can write faster than its files can be counted
                    await growing.measure()
                    if exit_code is not None:
                        break
                    _signal_group(process, signal.SIGCONT)
            finally:
                build.is_running = False
                _signal_group(process, signal.SIGKILL)
                with trio.CancelScope(shield=True):
                    await process.wait()
                    await process.stdin.aclose()  # type: ignore[union-attr]
            if build.kill_reason is not None:
                detail = f"installing the code's packages was stopped because {build.kill_reason}"
                raise CommandKilled(Reason.SETUP_FAILED, detail, retryable=True)
            if is_stop_code(exit_code):
                await trio.sleep(STOP_WAIT_S)
            output.seek(max(0, output.seek(0, os.SEEK_END) - _MAX_OUTPUT_BYTES))
            return exit_code, output.read().decode(errors="replace")

    async def _wait_for_growth(self, process: trio.Process, growing: Workspace) -> int | None:
        """Wait until a workspace should be measured, and return the command's exit code if it has ended."""
        remaining_bytes = step_bytes = MEASURE_STEP * self.max_disk_bytes
        free_bytes = shutil.disk_usage(growing.path).free
        with trio.move_on_after(MEASURE_INTERVAL_S):
            while remaining_bytes > 0 and process.returncode is None:
                with trio.move_on_after(step_bytes / WRITE_BYTES_PER_S):
                    await process.wait()
                previous_bytes, free_bytes = free_bytes, shutil.disk_usage(growing.path).free
                remaining_bytes -= abs(previous_bytes - free_bytes)  # other programs' deletions could hide its writes
        return process.returncode


def _signal_group(process: trio.Process, number: int) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a zombie
            os.killpg(process.pid, number)
            process.send_signal(signal.SIGCONT)  # the launcher must still notice if the worker exits


def build_error(detail: str, output: str = "") -> TaskFailed:
    return TaskFailed(Reason.SETUP_FAILED, detail, retryable=True, report=encode_report(None, output))
