"""Print what calls find of the locale, the variables and the files in the home directory."""

import concurrent.futures
import contextlib
import json
import subprocess
from pathlib import Path


def look():
    readable = []
    for path in sorted(Path.home().glob("documents/**/*")):
        with contextlib.suppress(OSError):
            path.read_bytes()
            readable.append(path.name)
    return {
        "order": subprocess.check_output(["sort"], input="Banana\napple\n", text=True).split(),
        "variables": [line.partition("=")[0] for line in subprocess.check_output(["env"], text=True).splitlines()],
        "files": readable,
    }


with concurrent.futures.ProcessPoolExecutor(2) as pool:
    print(json.dumps(pool.submit(look).result()))
