"""A wheel of the root's own installation, from which the one-line installer installs workers.

The project is not on PyPI, and the root's source may be a private repository or a file that no longer exists.
"""

from __future__ import annotations

import base64
import functools
import hashlib
import importlib.metadata
import io
import threading
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import attrs
import swarm_bundled

import rendezvous
import swarm

#: The wheel is public, so it must not include other files that were saved in a checkout, such as keys or results.
_PATTERNS: Final = (
    "**/*.py",
    "py.typed",
    "api/installer/install.*",
    "apps/crawler/browser/**/*.js",
    "apps/crawler/extract/**/*.json",
    "apps/functions/worker/hosts",
    "chain/task_escrow.json",
    "dashboard/static/*",
    "installer/*.txt",
    "installer/python.json",
    "dashboard/templates/**/*.html",
    "ledger/db/**/*.mako",
    "ledger/db/*.sql",
)
_METADATA_FILES: Final = ("METADATA", "WHEEL", "entry_points.txt", "licenses/LICENSE")
_lock: Final = threading.Lock()


@attrs.frozen(kw_only=True)
class Wheel:
    """A wheel's file name, content and hexadecimal SHA-256 digest."""

    name: str
    content: bytes = attrs.field(repr=False)
    sha256: str


def load_wheel() -> Wheel:
    """Return the wheel. The first call builds it, and blocks for about a second."""
    with _lock:
        return _build_wheel()


@functools.cache
def _build_wheel() -> Wheel:
    distribution = importlib.metadata.distribution("task-swarm")
    stem = f"task_swarm-{distribution.version}"
    files = dict(_read_package_files())
    for name in _METADATA_FILES:
        if text := distribution.read_text(name):
            files[f"{stem}.dist-info/{name}"] = text.encode()
    record_name = f"{stem}.dist-info/RECORD"
    files[record_name] = f"{_format_record(files)}{record_name},,\n".encode()

    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            # ZipInfo has a fixed date, so the digest is the same after a restart.
            info = zipfile.ZipInfo(name)
            info.external_attr = 0o100644 << 16
            archive.writestr(info, content, zipfile.ZIP_DEFLATED)
    content = buffer.getvalue()
    return Wheel(name=f"{stem}-py3-none-any.whl", content=content, sha256=hashlib.sha256(content).hexdigest())


def _read_package_files() -> Iterator[tuple[str, bytes]]:
    for package, patterns in ((swarm, _PATTERNS), (rendezvous, _PATTERNS), (swarm_bundled, ("**/*",))):
        directory = Path(package.__path__[0])
        for path in sorted(path for pattern in patterns for path in directory.glob(pattern)):
            name = path.relative_to(directory.parent).as_posix()
            if path.is_file() and "/." not in name and "/__pycache__/" not in name:
                yield name, path.read_bytes()


def _format_record(files: dict[str, bytes]) -> str:
    lines = []
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        lines.append(f"{name},sha256={digest},{len(content)}\n")
    return "".join(lines)
