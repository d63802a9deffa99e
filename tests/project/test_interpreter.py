"""The source must not depend on the interpreter's memory, reference counts or import machinery."""

import re

from harness.checkout import PACKAGES, PROJECT

FORBIDDEN = re.compile(r"from_address|getrefcount|importlib\._bootstrap|import _bootstrap")


def test_the_source_uses_no_internals_of_the_interpreter():
    files = [file for package in PACKAGES for file in (PROJECT / package).rglob("*.py")]
    assert files
    found = {str(file.relative_to(PROJECT)): FORBIDDEN.findall(file.read_text(encoding="utf-8")) for file in files}
    assert not {file: names for file, names in found.items() if names}
