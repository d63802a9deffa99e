"""Installation hints for optional dependencies."""

from __future__ import annotations

import os
import shlex
import sys
from importlib.util import find_spec
from typing import Final

#: The exact version that ``swarm.peer.patches`` is written for.
LIBP2P_VERSION: Final = "0.8.1"
#: It has wheels, whereas the version that libp2p pins needs a compiler.
FASTECDSA_OVERRIDE: Final = "fastecdsa==4.0.0"
#: The newest Python for which libp2p's dependencies have wheels.
_LIBP2P_PYTHON: Final = "3.13"


def install_hint(*packages: str) -> str:
    """Return a command that installs packages into the running environment.

    It names the packages instead of the project's extra, because the project is not on PyPI.
    """
    if find_spec("pip") is None:  # uv creates environments without pip
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *packages])
    return shlex.join([sys.executable, "-m", "pip", "install", *packages])


def format_uv_install(*arguments: str) -> str:
    """Return a uv command that can install libp2p, or a package that requires it, without a compiler."""
    return _format_install("uv pip", *arguments)


def format_libp2p_install() -> str:
    """Return a command that gives this installation the supported libp2p, with another Python if necessary."""
    checkout = os.path.normpath(f"{__file__}/../../../..")
    setup = f"{checkout}/scripts/setup"
    if os.path.exists(setup) and os.path.exists(f"{sys.prefix}/pip.log"):  # every release of the script leaves this
        variable = "" if sys.prefix == f"{checkout}/.venv" else f"SWARM_VENV={shlex.quote(sys.prefix)} "
        return variable + shlex.quote(setup)
    uv = _find_uv()
    if _can_run_libp2p():
        return _format_install(f"{uv} pip", "--python", sys.executable, f"libp2p=={LIBP2P_VERSION}")
    is_tool = any(os.path.exists(f"{sys.prefix}/{name}") for name in ("uv-receipt.toml", "pipx_metadata.json"))
    if is_tool or sys.prefix == sys.base_prefix:
        return _format_install(f"{uv} tool", "--force", "--python", _LIBP2P_PYTHON, _find_source())
    environment = shlex.quote(f"{sys.prefix}-{_LIBP2P_PYTHON}")  # the present one may have the user's own packages
    create = f"{uv} venv --allow-existing --python {_LIBP2P_PYTHON} {environment}"
    return f"{create} && . {environment}/bin/activate && {_format_install(f'{uv} pip', _find_source())}"


def explain_missing_libp2p() -> str | None:
    """Return instructions for installing libp2p, or None if it is installed. This does not import it."""
    if find_spec("libp2p") is not None:
        return None
    cause = "is not installed" if _can_run_libp2p() else f"needs Python {_LIBP2P_PYTHON} or earlier"
    return f"libp2p {cause}; for peer-to-peer networking, run: {format_libp2p_install()}"


def _can_run_libp2p() -> bool:
    return sys.version_info[:2] <= tuple(map(int, _LIBP2P_PYTHON.split(".")))


def _format_install(installer: str, *arguments: str) -> str:
    return f"echo {FASTECDSA_OVERRIDE} | {installer} install --overrides - {shlex.join(arguments)}"


def _find_uv() -> str:
    """Return the quoted path of this installation's own uv, because a user of pip may have no other."""
    try:
        from uv import find_uv_bin

        return shlex.quote(find_uv_bin())
    except (ImportError, FileNotFoundError):
        return "uv"


def _find_source() -> str:
    """Return the URL that the project was installed from (PEP 610), or the placeholder that the docs use."""
    import json
    from importlib.metadata import distributions

    for distribution in distributions(name="task-swarm"):
        match json.loads(distribution.read_text("direct_url.json") or "{}"):
            case {"url": url, "vcs_info": {"vcs": vcs, "commit_id": commit}}:
                return f"{vcs}+{url}@{commit}"
            case {"url": url, "archive_info": {"hashes": {"sha256": digest}}}:
                return f"{url}#sha256={digest}"
            case {"url": str(url)}:
                return url
    return "SOURCE"
