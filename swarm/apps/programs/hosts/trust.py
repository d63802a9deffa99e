"""The hosts that the user trusts with ``swarm hosts add``. Each has a private file in the user's configuration."""

from __future__ import annotations

import hashlib
import hmac
import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Final

import msgspec

from swarm.apps.programs.hosts.commands import READ_LIMIT_S, split_ssh_arguments
from swarm.apps.programs.hosts.places import Place
from swarm.errors import ConfigurationError
from swarm.system.process.xdg import get_xdg_home

#: These settings of ssh select an account. Behind different jump hosts, one address means different machines.
_ACCOUNT_SETTINGS: Final = ("user", "hostname", "port", "proxyjump", "proxycommand")
#: Unlike any other remote command, this one cannot lead to another machine or user.
_WORKER_SETTINGS: Final = re.compile(r"env( (SWARM_\w+|XDG_CACHE_HOME|TMPDIR)=[\w./~+-]*)+ sh")


class AddedHost(msgspec.Struct, frozen=True):
    """The record of an added host.

    Attributes:
        place: The value with which it was added.
        identity: The result of ``identify_place``.
        secret: A random value that never leaves this machine. Without it, the host's pickles cannot be verified.
        mode: How the test call ran, in words.
    """

    place: str
    identity: str
    secret: str
    cores: int = 0
    mode: str = ""

    def derive_key(self, root_key: str) -> str:
        """Return the key with which this host signs its pickles for one root."""
        return hmac.digest(self.secret.encode(), root_key.encode(), "sha256").hex()


def locate_store() -> Path:
    directory = get_xdg_home("config")
    if not directory.is_absolute():  # it would be in the project
        directory = get_xdg_home("config", {})
    return directory / "swarm" / "hosts"


def locate_record(identity: str) -> Path:
    return locate_store() / f"{hashlib.sha256(os.fsencode(identity)).hexdigest()[:32]}.json"


def read_added_hosts() -> dict[str, AddedHost]:
    """Return the added hosts by their identities. A file that is damaged or not private grants nothing."""
    hosts = {}
    for path in locate_store().glob("*.json"):
        try:
            status = path.stat()
            host = msgspec.json.decode(path.read_bytes(), type=AddedHost)
        except (OSError, ValueError, msgspec.DecodeError):
            continue
        is_private = status.st_uid == os.geteuid() and not status.st_mode & 0o077
        if is_private and path == locate_record(host.identity):  # removing a host would not remove a copy
            hosts[host.identity] = host
    return hosts


def find_added_host(place: Place) -> AddedHost | None:
    hosts = read_added_hosts()
    try:
        return hosts.get(identify_place(place)) if hosts else None
    except ConfigurationError:  # the connection reports the same error
        return None


def identify_place(place: Place) -> str:
    """Return the account that ssh resolves a place to, with any remote command, or else the place's exact command.

    Raises:
        ConfigurationError: ssh is missing, or rejects its options.
    """
    program, *arguments = place.words
    if os.sep in program:  # each project could have its own ./connect
        program = os.path.abspath(os.path.expanduser(program))
    if os.path.basename(program) != "ssh":  # the same holds for the script in "sh connect.sh"
        return shlex.join([program, *(os.path.abspath(word) if os.path.isfile(word) else word for word in arguments)])
    login, remote = split_ssh_arguments([*arguments, "sh"])
    try:
        done = subprocess.run([program, "-G", "-T", *login], capture_output=True, timeout=READ_LIMIT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as exc:
        raise ConfigurationError(f"cannot run {program}: {exc}") from None
    lines = done.stdout.decode(errors="backslashreplace").splitlines()
    account = sorted(line for line in lines if line.partition(" ")[0] in _ACCOUNT_SETTINGS)
    if done.returncode or not account:
        raise ConfigurationError(f"ssh cannot resolve {place.text}: {os.fsdecode(done.stderr).strip()}")
    if _WORKER_SETTINGS.fullmatch(" ".join(remote)):
        remote = ["sh"]
    return shlex.join([program, *account, "--", *remote])
