"""The default timeout for tests."""

from __future__ import annotations

from typing import Final

#: This only detects hangs. On a slow machine that runs other tests too, a step can take ten times as long as it does
#: alone. Tests of timing set their own limits.
TEST_TIMEOUT_S: Final = 600.0
