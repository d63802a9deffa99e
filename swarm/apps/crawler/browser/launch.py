"""Starting Chromium, isolated from the network and from the rest of the machine."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import IO, Final, cast

import attrs
import trio

_DISABLED_FEATURES: Final = (
    # A page would look idle while another thread compiles its scripts.
    "ConsumeCodeCacheOffThread", "ScriptStreaming",
    # These cost time or memory for each page.
    "BackForwardCache", "PaintHolding", "RenderDocument", "SpareRendererForSitePerProcess",
    # These use the network.
    "MediaRouter", "OptimizationHints", "Translate", "WebRtcHideLocalIpsWithMdns",
)  # fmt: skip
_FLAGS: Final = (
    "--headless",
    "--remote-debugging-pipe",
    # Interception misses WebSockets, prefetching and WebRTC. These flags leave them no route: TCP goes to a proxy whose
    # name does not resolve, and UDP is off. The shell and the full browser each know only one of the WebRTC flags.
    "--proxy-server=http://proxy.invalid",
    "--proxy-bypass-list=<-loopback>",
    "--host-resolver-rules=MAP * ~NOTFOUND",
    "--force-webrtc-ip-handling-policy=disable_non_proxied_udp",
    "--webrtc-ip-handling-policy=disable_non_proxied_udp",
    "--disable-quic",
    # Nothing else on the machine is available to pages.
    "--block-new-web-contents",
    "--deny-permission-prompts",
    "--disable-3d-apis",
    "--disable-gpu",
    "--mute-audio",
    "--password-store=basic",
    "--use-mock-keychain",
    # Every tab runs at full speed.
    "--disable-background-timer-throttling",
    "--disable-backgrounding-occluded-windows",
    "--disable-ipc-flooding-protection",
    "--disable-renderer-backgrounding",
    # Work that only a person would benefit from.
    "--disable-background-networking",
    "--disable-breakpad",
    "--disable-component-update",
    "--disable-extensions",
    "--disable-sync",
    "--hide-scrollbars",
    "--log-level=2",
    "--no-first-run",
    "--no-startup-window",
    f"--disable-features={','.join(_DISABLED_FEATURES)}",
    # Pages end before optimised code pays off. Collecting garbage sooner saves a third of a large page's memory.
    "--js-flags=--disable-optimizing-compilers,--max-semi-space-size=4,--heap-growing-percent=30",
    # A separate network process would have nothing to do.
    "--enable-features=NetworkServiceInProcess2",
    # Containers often have only 64 MB of shared memory.
    "--disable-dev-shm-usage",
)
#: The worker's other variables may hold secrets.
_INHERITED_VARIABLES: Final = ("PATH", "LD_LIBRARY_PATH", "FONTCONFIG_FILE", "FONTCONFIG_PATH", "CHROME_DEVEL_SANDBOX")
#: Every worker must format dates and numbers alike. TMPDIR is relative because a socket's path must be short.
_FIXED_VARIABLES: Final = {"LANG": "en_US.UTF-8", "TZ": "UTC", "TMPDIR": "."}
#: Chromium reads commands from descriptor 3 and responds on 4. It exits when the pipe is closed, even if this process
#: was killed. The shell then deletes the temporary directory, which it gets as $0.
_LAUNCHER: Final = '"$@" 3<&0 4>&1 </dev/null >/dev/null; rm -rf -- "$0"'
_LOG_TAIL_BYTES: Final = 64 * 1024
_LOG_PREFIX: Final = re.compile(r"^\[.*?\] ")
_EXIT_TIMEOUT_S: Final = 5.0


@attrs.frozen(kw_only=True)
class RunningProgram:
    """A browser's process, with the pipe that carries the DevTools protocol."""

    pid: int
    stream: trio.abc.Stream
    log: IO[bytes]

    def read_error(self) -> str:
        """Return the line of the browser's output that best explains why it exited."""
        self.log.seek(max(0, self.log.seek(0, os.SEEK_END) - _LOG_TAIL_BYTES))
        lines = self.log.read().decode(errors="replace").strip().splitlines() or ["no error message"]
        line = next((line for line in lines if "FATAL" in line or "sandbox" in line), lines[-1])
        return _LOG_PREFIX.sub("", line)


@contextlib.asynccontextmanager
async def open_program(program: Path) -> AsyncIterator[RunningProgram]:
    """Start a browser with an empty profile, and kill all its processes on exit."""
    with (
        tempfile.TemporaryDirectory(prefix="swarm-browser-", ignore_cleanup_errors=True) as home,
        tempfile.TemporaryFile() as log,
    ):
        flags = [*_FLAGS, f"--user-data-dir={home}/profile"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")  # Chromium refuses to start its sandbox as root
        environment = {name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ}
        process = await trio.lowlevel.open_process(
            ["/bin/sh", "-c", _LAUNCHER, home, program, *flags],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            cwd=home,
            env=environment | _FIXED_VARIABLES | {"HOME": home},
            start_new_session=True,
        )
        stream = cast("trio.abc.Stream", process.stdio)
        try:
            yield RunningProgram(pid=process.pid, stream=stream, log=log)
        finally:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            with trio.CancelScope(deadline=trio.current_time() + _EXIT_TIMEOUT_S, shield=True):
                await process.wait()
                await stream.aclose()
