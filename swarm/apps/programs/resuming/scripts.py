"""The identity of a script, which its runs share whatever their arguments are. Keep the imports here fast."""

from __future__ import annotations

import os
from collections.abc import Sequence


def identify_script(directory: str, arguments: Sequence[str]) -> str:
    """Return the working directory and the script's path, given the arguments of ``python``."""
    script = next((argument for argument in arguments if not argument.startswith("-")), "")
    return f"{directory}\0{os.path.normpath(os.path.join(directory, script))}"
