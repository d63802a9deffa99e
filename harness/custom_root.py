"""A root with any applications: ``python -m harness.custom_root MODULE:CLASS,... run --data DIRECTORY [OPTIONS]``.

At its exit, it lists its modules in its data directory.
"""

import pkgutil
import sys
from pathlib import Path

from rendezvous.cli import run

if __name__ == "__main__":
    _, classes, *arguments = sys.argv
    code = run(arguments, applications=[pkgutil.resolve_name(name)() for name in classes.split(",") if name])
    Path(arguments[2], "modules.txt").write_text("\n".join(sys.modules))
    sys.exit(code)
