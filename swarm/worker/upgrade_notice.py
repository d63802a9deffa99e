"""The notice that the root runs a later version, with the line that installs it."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

import attrs
import trio

from swarm import __version__
from swarm.client.address import add_key_id, is_https
from swarm.client.http import ApiHttp
from swarm.errors import SwarmError
from swarm.installer.line import (
    SIGNATURE_HEADER,
    VERSION_COMMENT,
    Shell,
    build_signed_data,
    format_line,
    quote_for_powershell,
)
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
    "A worker that was installed by the line can update itself with --auto-update.\n"
    "Unless the worker is a service, stop it first."
)


@attrs.frozen(kw_only=True)
class SignedScript:
    """A script that the swarm's key has signed: the version that it installs, and the line that runs it."""

    version: str
    sha256: str
    line: str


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
    if not is_upgrade(version):
        return None
    return f"The root runs version {version}, and this worker {__version__}.\n{describe_upgrade(directory, ca_file)}"


def describe_upgrade(directory: Path, ca_file: Path | None) -> str:
    """Say how to install the root's version."""
    if saved := _read_swarm(directory):
        link, _ = saved
        with contextlib.suppress(SwarmError):
            script = fetch_script(link, ca_file)
            if is_upgrade(script.version):
                return f"{_ADVICE} To upgrade, run: {script.line}{format_data_option(directory)}"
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
    return build_link(secure_url(member.url), member.key_id, swarm), swarm


def build_link(url: str, key_id: str, swarm: SwarmSettings) -> JoinLink:
    """Return the link for a worker that has enrolled, and so needs no invite."""
    return JoinLink(url=url, key_id=key_id, self_certified=swarm.self_certified and is_https(url))


def format_data_option(directory: Path) -> str:
    """Return the option without which a command would use another worker's directory."""
    default = load(WorkerSettings, {}, {"XDG_DATA_HOME": os.environ.get("XDG_DATA_HOME", "")}).data
    if directory.resolve() == default.expanduser().resolve():
        return ""
    quote = quote_for_powershell if os.name == "nt" else shell.quote
    return f" --data {quote(str(directory.resolve()))}"


def is_upgrade(version: str, installed: str = __version__) -> bool:
    """Return whether a version is later than another, if only in its patch number."""
    if version == installed:
        return False
    from packaging.version import InvalidVersion, Version

    try:
        return Version(version) > Version(installed)
    except InvalidVersion:
        return False


def fetch_script(link: JoinLink, ca_file: Path | None) -> SignedScript:
    """Download the root's script for this system.

    Raises:
        UnreachableError: The root did not respond.
        SwarmError: It serves no script that the swarm's key has signed.
    """
    kind = Shell.POWERSHELL if os.name == "nt" else Shell.SH
    url = add_key_id(link.url, link.key_id if link.self_certified else None)
    script = b""
    with ApiHttp(url, None, timeout_s=_TIMEOUT_S, ca_file=ca_file) as api, api.stream("GET", kind.path) as response:
        signature = response.headers.get(SIGNATURE_HEADER, "")
        for chunk in response.iter_bytes():
            script += chunk
            if len(script) > _MAX_SCRIPT_BYTES:
                break
    if not _is_signed(script, signature, link.key_id):
        raise SwarmError("the root's installer is not signed by the swarm's key")
    version = re.search(rf"(?m)^{VERSION_COMMENT}([\w.+!-]+)$", script.decode(errors="replace"))
    if version is None:
        raise SwarmError("the root's installer does not state its version")
    sha256 = hashlib.sha256(script).hexdigest()
    line = format_line(kind, sha256, link.url, format_join_link(attrs.evolve(link, invite=None)))
    return SignedScript(version=version[1], sha256=sha256, line=line)


def _is_signed(script: bytes, signature: str, key_id: str | None) -> bool:
    try:
        return key_id is not None and verify(key_id, build_signed_data(script), bytes.fromhex(signature))
    except ValueError:
        return False
