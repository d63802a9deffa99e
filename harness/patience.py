"""The default timeout for tests."""

from __future__ import annotations

from typing import Final

#: This only prevents hangs, so it is several times what a loaded machine needs. Tests of timing set their own limits.
TEST_TIMEOUT_S: Final = 180.0
