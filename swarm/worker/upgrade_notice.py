"""The notice that the root runs a later version, with the line that installs it. A worker never updates itself."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from swarm import __version__
from swarm.client.address import add_key_id, is_https
from swarm.client.http import ApiHttp
from swarm.errors import SwarmError
from swarm.installer.line import SIGNATURE_HEADER, Shell, build_signed_data, format_line, quote_for_powershell
from swarm.protocol.signing import JoinLink, format_join_link, verify
from swarm.system.net.plain_http import secure_url
from swarm.system.process.settings import load
from swarm.system.text import shell
from swarm.wire import SwarmSettings
from swarm.worker.api.credentials import read_membership, read_settings
from swarm.worker.settings import WorkerSettings

#: The root may be upgraded while the worker runs. A check reads only the settings that the worker has saved.
CHECK_INTERVAL_S: Final = 600.0
_MAX_SCRIPT_BYTES: Final = 256 * 1024
_TIMEOUT_S: Final = 10.0
_ADVICE: Final = (
    "If the one-line installer did not install this worker, the line installs a separate copy.\n"
    "Unless the worker is a service, stop it first."
)


async def announce_upgrade(
    directory: Path, ca_file: Path | None, joined: trio.Event, say: Callable[[str], None]
) -> None:
    """Wait until the root is newer than this worker, and say so once."""
    await joined.wait()
    while True:
        notice = await trio.to_thread.run_sync(
            describe_later_root,
            directory,
            ca_file,
            abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
        )
        if notice:
            say(notice)
            return
        await trio.sleep(CHECK_INTERVAL_S)


def describe_later_root(directory: Path, ca_file: Path | None) -> str | None:
    """Return the notice, or None unless the root is known to be newer."""
    saved = _read_swarm(directory)
    version = __version__ if saved is None else saved[1].versions.get("root", __version__)
    if version == __version__ or not _is_later(version):
        return None
    return f"The root runs version {version}, and this worker {__version__}.\n{describe_upgrade(directory, ca_file)}"


def describe_upgrade(directory: Path, ca_file: Path | None) -> str:
    """Say how to install the root's version."""
    if saved := _read_swarm(directory):
        link, _ = saved
        if line := _fetch_line(link, ca_file):
            return f"{_ADVICE} To upgrade, run: {line}{format_data_option(directory)}"
    return "To upgrade, ask the operator for the line that installs a worker."


def _read_swarm(directory: Path) -> tuple[JoinLink, SwarmSettings] | None:
    """Return the link and the saved settings of the swarm in which the worker has enrolled."""
    try:
        member = read_membership(directory)
        saved = None if member is None else read_settings(directory, key_id=member.key_id)
    except (OSError, SwarmError):
        return None
    if member is None or member.url is None or saved is None:
        return None
    swarm = saved[0].swarm
    url = secure_url(member.url)
    is_self_certified = swarm.self_certified and is_https(url)
    return JoinLink(url=url, key_id=member.key_id, self_certified=is_self_certified), swarm


def format_data_option(directory: Path) -> str:
    """Return the option without which a command would use another worker's directory."""
    default = load(WorkerSettings, {}, {"XDG_DATA_HOME": os.environ.get("XDG_DATA_HOME", "")}).data
    if directory.resolve() == default.expanduser().resolve():
        return ""
    quote = quote_for_powershell if os.name == "nt" else shell.quote
    return f" --data {quote(str(directory.resolve()))}"


def _is_later(version: str) -> bool:
    from packaging.version import InvalidVersion, Version

    try:
        return Version(version) > Version(__version__)
    except InvalidVersion:
        return False


def _fetch_line(link: JoinLink, ca_file: Path | None) -> str | None:
    """Return the line for this system, or None unless the root serves a script that the swarm's key has signed."""
    kind = Shell.POWERSHELL if os.name == "nt" else Shell.SH
    url = add_key_id(link.url, link.key_id if link.self_certified else None)
    script = b""
    try:
        with ApiHttp(url, None, timeout_s=_TIMEOUT_S, ca_file=ca_file) as api, api.stream("GET", kind.path) as response:
            signature = bytes.fromhex(response.headers.get(SIGNATURE_HEADER, ""))
            for chunk in response.iter_bytes():
                script += chunk
                if len(script) > _MAX_SCRIPT_BYTES:
                    return None
    except (OSError, SwarmError, ValueError):
        return None
    if link.key_id is None or not verify(link.key_id, build_signed_data(script), signature):
        return None
    return format_line(kind, hashlib.sha256(script).hexdigest(), link.url, format_join_link(link))
