"""Installation hints for optional dependencies."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec
from typing import Final

#: The exact version that ``swarm.peer.patches`` is written for.
LIBP2P_VERSION: Final = "0.8.1"
#: It has wheels, whereas the version that libp2p pins needs a compiler.
FASTECDSA_OVERRIDE: Final = "fastecdsa==4.0.0"


def install_hint(*packages: str) -> str:
    """Return a command that installs packages into the running environment.

    It names the packages instead of the project's extra, because the project is not on PyPI.
    """
    if find_spec("pip") is None:  # uv creates environments without pip
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *packages])
    return shlex.join([sys.executable, "-m", "pip", "install", *packages])


def format_uv_install(*arguments: str) -> str:
    """Return a uv command that can install libp2p, or a package that requires it, without a compiler."""
    return f"echo {FASTECDSA_OVERRIDE} | uv pip install --overrides - {shlex.join(arguments)}"


def format_libp2p_install() -> str:
    """Return a command that installs the supported libp2p into the running environment."""
    return format_uv_install("--python", sys.executable, f"libp2p=={LIBP2P_VERSION}")


def explain_missing_libp2p() -> str | None:
    """Return instructions for installing libp2p, or None if it is installed. This does not import it."""
    if find_spec("libp2p") is not None:
        return None
    if sys.version_info >= (3, 14):
        return "libp2p does not support this version of Python; for peer-to-peer networking, reinstall with Python 3.13"
    return f"libp2p is not installed; for peer-to-peer networking, run: {format_libp2p_install()}"
