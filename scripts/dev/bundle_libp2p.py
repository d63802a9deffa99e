"""The build hook that bundles libp2p. See "Dependencies" in CONTRIBUTING.md.

An sdist contains the bundle too, so a wheel is built from it without a download.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PACKAGE = "swarm_bundled"
#: The only changes to libp2p: a file, a line of it, and the line's replacement.
IMPORTS = (
    ("__init__.py", "import libp2p.security.secio.transport as secio\n", ""),
    ("security/__init__.py", "from . import secio\n", ""),
    ("discovery/upnp/upnp.py", "import miniupnpc\n", ""),
    ("crypto/secp256k1.py", "import coincurve\n", "from swarm.peer import coincurve_keys as coincurve\n"),
)
NOTICE = "# task-swarm changed an import in this file when it bundled libp2p.\n"


class BundleHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._scratch = tempfile.TemporaryDirectory()
        bundle = Path(self.root, PACKAGE)
        if not Path(self.root, "PKG-INFO").exists():  # this is not an sdist
            scratch = Path(self._scratch.name)
            bundle = scratch / PACKAGE
            write_bundle(install(self.config["requirement"], self.config["sha256"], scratch), bundle)
        build_data["force_include"][str(bundle)] = PACKAGE

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()


def write_bundle(installed: Path, bundle: Path) -> None:
    """Copy libp2p with its metadata and licences, and change its imports."""
    shutil.copytree(installed / "libp2p", bundle / "libp2p", ignore=shutil.ignore_patterns("__pycache__"))
    (info,) = installed.glob("libp2p-*.dist-info")
    shutil.copytree(info / "licenses", bundle / "metadata/licenses")
    shutil.copy(info / "METADATA", bundle / "metadata")
    (bundle / "__init__.py").write_text('"""The copy of libp2p that swarm.peer imports."""\n')
    for name, line, replacement in IMPORTS:
        path = bundle / "libp2p" / name
        before, after = path.read_bytes().split(line.encode())  # fails unless the line occurs exactly once
        path.write_bytes(NOTICE.encode() + before + replacement.encode() + after)


def install(requirement: str, sha256: str, scratch: Path) -> Path:
    """Install a wheel with the tool that started the build, which knows the user's index and certificates."""
    if uv := os.environ.get("UV"):
        command, variable = [uv, "pip", "install", "--python", sys.executable], "UV_DEFAULT_INDEX"
    else:
        command, variable = [sys.executable, "-m", "pip", "install", "--no-compile", "--no-user"], "PIP_INDEX_URL"
    requirements, installed = scratch / "requirements.txt", scratch / "installed"
    requirements.write_text(f"{requirement} --hash=sha256:{sha256}")
    options = ["--no-deps", "--require-hashes", "--only-binary=:all:", "-r", requirements, "--target", installed]
    if subprocess.call([*command, *options]):
        sys.exit(
            f"error: could not install {requirement}, which task-swarm bundles\n"
            f"       the build does not see the installer's options; to use a mirror, set {variable}"
        )
    return installed
