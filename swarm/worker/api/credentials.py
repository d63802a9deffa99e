"""A worker's saved credentials: its API key and the latest signed settings.

Both files are written atomically with mode 0600. A corrupt file is treated as missing.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import structlog

from swarm.client.address import parse_api_key
from swarm.errors import ConfigurationError, MalformedInput, UntrustedSettings
from swarm.protocol.signing import MAX_SETTINGS_BYTES, verify_settings
from swarm.system.files.atomic import write_private
from swarm.system.files.disk_full import translate_disk_full
from swarm.wire import Response, Settings, decode, encode

log = structlog.get_logger()

MEMBERSHIP_FILE: Final = "membership.json"
SETTINGS_FILE: Final = "settings.json"
MAX_MEMBERSHIP_BYTES: Final = 4_096


class Membership(Response, frozen=True):
    """A worker's enrolment in one swarm.

    Attributes:
        key_id: The ID of the root's signing key.
        network_id: The swarm's ID.
        api_key: The worker's API key.
        payout: The address that receives rewards, or None for the worker's own.
        url: The root URL that issued the key. None in files that earlier releases stored.
        trusted_invite: The hash of the trusted invite that the worker enrolled with, if any.
        is_trust_settled: False in files stored before 0.8.0, when a proof of being the root's user conferred no trust.
    """

    key_id: str
    network_id: str
    api_key: str | None = None
    payout: str | None = None
    url: str | None = None
    trusted_invite: str | None = None
    is_trust_settled: bool = False


def read_membership(directory: Path) -> Membership | None:
    """Return the saved membership, or None if it is missing or corrupt.

    Raises:
        ConfigurationError: The file exists but cannot be read.
    """
    path = directory / MEMBERSHIP_FILE
    try:
        membership = decode(path.read_bytes()[: MAX_MEMBERSHIP_BYTES + 1], Membership, max_bytes=MAX_MEMBERSHIP_BYTES)
        if membership.api_key is not None:
            parse_api_key(membership.api_key)
        return membership
    except FileNotFoundError:
        return None
    except MalformedInput as exc:
        log.warning("membership_damaged", error=str(exc))
    except OSError as exc:
        raise ConfigurationError(f"{path}: {exc.strerror}", hint="move the file away to enrol again") from exc
    except ConfigurationError:
        log.warning("membership_damaged", error="the saved API key is invalid")
    return None


def save_membership(directory: Path, membership: Membership) -> None:
    """Replace the saved membership.

    Raises:
        StoreFull: The disk is full.
        ConfigurationError: The file cannot be written for another reason.
    """
    try:
        with translate_disk_full(directory):
            write_private(directory / MEMBERSHIP_FILE, encode(membership))
    except OSError as exc:
        raise ConfigurationError(
            f"cannot save the API key in {directory}: {exc.strerror}", hint="check the directory's permissions"
        ) from exc


def read_settings(directory: Path, *, key_id: str) -> tuple[Settings, str] | None:
    """Return the saved settings and their signer, or None unless they are signed by ``key_id``."""
    try:
        body = (directory / SETTINGS_FILE).read_bytes()
        return verify_settings(body[:MAX_SETTINGS_BYTES], key_id=key_id)
    except (FileNotFoundError, MalformedInput, UntrustedSettings):
        return None


def save_settings(directory: Path, body: bytes) -> None:
    """Cache a settings response, in case the root is down at the next start. Failures are only logged."""
    try:
        write_private(directory / SETTINGS_FILE, body)
    except OSError as exc:
        log.warning("settings_not_kept", reason=exc.strerror)
