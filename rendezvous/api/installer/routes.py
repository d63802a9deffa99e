"""The public endpoints of the one-line installer."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import structlog
from aiohttp import web

from rendezvous.api.http.request import Call
from rendezvous.api.installer.python import ensure_archive, find_build
from rendezvous.api.installer.scripts import load_script
from rendezvous.api.resources import ApiServer
from swarm.installer.line import SIGNATURE_HEADER, Shell, build_signed_data
from swarm.model import Refusal, RefusalCode
from swarm.protocol.signing import sign
from swarm.system.downloads.errors import DownloadError

SCRIPT_TYPE: Final = "text/plain"
ARCHIVE_TYPE: Final = "application/gzip"
#: Anyone can ask for Python, and requests that wait for its download must not occupy the event loop's threads.
_DOWNLOADER: Final = ThreadPoolExecutor(max_workers=1, thread_name_prefix="installer")

log = structlog.get_logger()


async def download_sh_installer(server: ApiServer, call: Call) -> web.Response:
    """Download the script that installs a worker on Linux or macOS.

    The page at ``/join`` shows the command that verifies and runs it.
    """
    return await _send_script(server, Shell.SH)


async def download_powershell_installer(server: ApiServer, call: Call) -> web.Response:
    """Download the script that installs a worker on Windows.

    The page at ``/join`` shows the command that verifies and runs it.
    """
    return await _send_script(server, Shell.POWERSHELL)


async def _send_script(server: ApiServer, kind: Shell) -> web.Response:
    script = await asyncio.to_thread(load_script, kind)
    signature = sign(server.publisher.charter.seed, build_signed_data(script))
    headers = {"Cache-Control": "no-store", SIGNATURE_HEADER: signature.hex()}
    return web.Response(body=script, content_type=SCRIPT_TYPE, headers=headers)


async def download_python(server: ApiServer, call: Call) -> web.StreamResponse | Refusal:
    """Download a build of Python, for an installer's script or for a worker that runs sent code.

    The root gets each build from conda-forge when it is first requested, and keeps it in its cache.
    """
    build = find_build(call.path("digest"))
    if build is None:
        return Refusal(RefusalCode.NOT_FOUND, "this root has other builds of Python; see /join to upgrade")
    try:
        path = await asyncio.get_running_loop().run_in_executor(_DOWNLOADER, ensure_archive, build)
    except (DownloadError, OSError) as exc:
        log.warning("python_unavailable", reason=str(exc), todo="let the root reach conda.anaconda.org")
        return Refusal(RefusalCode.INTERNAL, "the root cannot download Python; its log has the cause")
    return web.FileResponse(path, headers={"Content-Type": ARCHIVE_TYPE})
