"""The files and directories that are private because of their names, or of a file that marks them."""

from __future__ import annotations

import os
from typing import Final

from swarm.system.text.paths import show_path
from swarm.system.text.patterns import compile_lazily
from swarm.system.text.secrets import is_credential_name, is_key_name

CREDENTIALS: Final = "it may have credentials"
ENVIRONMENT: Final = "it is a virtual environment"
HIDDEN: Final = "it is hidden"
KEY: Final = "it looks like a key"
OWN_KEY: Final = "it has a key of the swarm"
OWNER_ONLY: Final = "only you may read it, and it is outside the program's directories"
ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")
#: A root's and a worker's data directory also have a wallet, a membership or jobs' logins.
_DATA_MARKERS: Final = ("swarm.key", "eth.key")
#: The hidden files of Zarr.
_METADATA: Final = frozenset({".zarray", ".zattrs", ".zgroup", ".zmetadata"})
#: Lists of passwords and keys, the files of password managers and browsers, and the logins of some tools.
_STORE_NAME: Final = compile_lazily(
    r"(?i)(.*[ ._-])?(passwords?|(api|access|secret)[ _-]?keys?|(backup|recovery)[ _-]codes|kubeconfig)"
    r"([ ._(-]+(\d++|backup|copy|export|old)\)?)*(\.(csv|docx?|json|od[st]|tsv|txt|xlsx?|xml|ya?ml))?(\.(age|bak|gpg))?"
    r"|.+\.(1pif|1pux|kdb|keychain(-db)?|keyring|keystore|kwl|psafe3)|(1password|bitwarden|lastpass).?export.*"
    r"|key[34]\.db|login data|wallet\.dat|\.vault-token"
    r"|(stored_)?tokens?|.*_credentials\.csv|rclone\.conf|wg\d+\.conf|wp-config\.php|_?(netrc|pgpass)(\.(conf|txt))?"
)
_STORE_DIRECTORY: Final = compile_lazily(r"\.?password-store|.+\.opvault|\.(mozilla|pki|thunderbird)|kwalletd")


def check_private(name: str) -> str | None:
    """Return why a file or directory with this name travels in neither direction, or None."""
    if is_credential_name(name):
        return CREDENTIALS
    if name.startswith(".") and name not in _METADATA:
        return HIDDEN
    return KEY if is_key_name(name) else None


def is_password_store(path: str) -> bool:
    """Return whether a path is named like a store of passwords, or is within one."""
    parts = path.split("/")
    if "/.local/share/keyrings" in path or any(map(_STORE_DIRECTORY.fullmatch, parts)):
        return True
    return _STORE_NAME.fullmatch(parts[-1]) is not None and not os.path.isdir(path)


def is_secret_path(path: str) -> bool:
    """Return whether a path's name marks a key, credentials or a password store. No advice may propose to send it."""
    parts = show_path(path).split("/")
    return is_key_name(parts[-1]) or any(map(is_credential_name, parts)) or is_password_store(path)


def check_directory(path: str) -> str | None:
    """Return why a directory is private whatever its name, or None."""
    if is_environment(path):
        return ENVIRONMENT
    return OWN_KEY if is_data_directory(path) else None


def check_named(path: str) -> str | None:
    """Return why a directory stays even if the user names it, as ``.ssh`` and ``secrets/prod`` do, or None."""
    if any(map(is_credential_name, show_path(path).split("/"))):
        return CREDENTIALS
    reason = check_private(os.path.basename(path))
    return check_directory(path) if reason in (None, HIDDEN) else reason


def is_environment(directory: str) -> bool:
    return any(os.path.lexists(f"{directory}/{marker}") for marker in ENVIRONMENT_MARKERS)


def is_data_directory(directory: str) -> bool:
    return any(os.path.lexists(f"{directory}/{marker}") for marker in _DATA_MARKERS)
