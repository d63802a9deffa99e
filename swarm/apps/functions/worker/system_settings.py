"""The settings in /etc that a sandbox gets, because a distribution's programs do not work without them.

For example, ImageMagick finds no font without /etc/ImageMagick-6, and Debian's R and Java link to their files in /etc.
The settings of servers and of network clients, such as pip, Git and Maven, are never shared.
"""

from __future__ import annotations

import functools
import glob
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarm.apps.functions.privacy.search import search_data

_PATTERNS: Final = (
    *("GraphicsMagick*", "ImageMagick*", "ghostscript", "matplotlibrc", "papersize", "paperspecs"),
    *("groff", "libreoffice", "manpath.config", "sgml", "texmf", "xml"),
    *("OpenCL", "R", "java", "java-*", "octave*", "openmpi", "perl", "php"),
    *("dictionaries-common", "locale.alias", "magic", "magic.mime", "os-release", "protocols", "services"),
    *("crypto-policies", "pki/tls/openssl.cnf", "ssl/openssl.cnf"),
)


def list_settings(directory: str = "/etc") -> list[str]:
    """Return the files and directories to share."""
    return sorted(path for pattern in _PATTERNS for path in glob.glob(f"{directory}/{pattern}"))


def find_private(path: str) -> Iterator[str]:
    """Yield the parts of a path to hide: what some users cannot read, and files with a password or a token."""
    try:
        status = os.stat(path)
        if not status.st_mode & stat.S_IROTH:
            yield path
        elif stat.S_ISDIR(status.st_mode):
            for child in Path(path).iterdir():
                if not child.is_symlink():  # it leads only to what the sandbox has anyway
                    yield from find_private(str(child))
        elif not stat.S_ISREG(status.st_mode) or _has_secret(path, status.st_ctime_ns):
            yield path
    except OSError:
        yield path


@functools.cache
def _has_secret(path: str, _changed_ns: int) -> bool:
    return any(search_data(Path(path).read_bytes(), {}))
