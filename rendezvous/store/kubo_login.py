"""The credential for a Kubo node that has ``API.Authorizations``. It never appears in a message."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Final

from swarm.errors import ConfigurationError
from swarm.protocol.identity import read_private
from swarm.system.text.decoding import decode_text

_FORMAT_HINT: Final = "write Kubo's AuthSecret on one line: bearer:TOKEN or basic:USER:PASSWORD"


def read_authorization(path: Path) -> str:
    """Return the ``Authorization`` header for the ``AuthSecret`` in a file.

    Raises:
        ConfigurationError: The file is missing, invalid or readable by other users.
    """
    body = read_private(path.resolve()) if path.is_file() else None  # mounted secrets are often symbolic links
    if body is None:
        raise ConfigurationError(f"--ipfs-auth-file: {path} is not a file", hint=_FORMAT_HINT)
    secret = decode_text(body).strip()
    if secret.isprintable():
        match secret.split(":", 1):
            case [token] | ["bearer", token] if token:
                return f"Bearer {token}"
            case ["basic", login] if ":" in login:
                return f"Basic {base64.b64encode(login.encode()).decode()}"
            case ["basic", encoded] if encoded:
                return f"Basic {encoded}"
    raise ConfigurationError(f"--ipfs-auth-file: {path} has no valid credential", hint=_FORMAT_HINT)
