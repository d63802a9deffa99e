"""A probe that every Python process loads if this directory is on its path. It logs what the process loads.

Each line of ``$PROBE_DIRECTORY/log`` is ``[PROGRAM, EVENT, SUBJECT]``. The events are ``spawn`` for a subprocess,
and ``module`` for one of the project's modules.
"""

import json
import os
import re
import sys

DIRECTORY = os.environ["PROBE_DIRECTORY"]
MODULE = re.compile(r".*/((?:swarm|rendezvous)/.+)\.py")

_logged = set()


def log(event, subject):
    if (event, subject) not in _logged:
        _logged.add((event, subject))
        with open(os.path.join(DIRECTORY, "log"), "a") as file:
            file.write(json.dumps([sys.argv[0], event, subject]) + "\n")


def audit(event, arguments):
    if event == "subprocess.Popen":
        log("spawn", " ".join(map(str, arguments[1])))
    elif event == "exec" and (match := MODULE.fullmatch(getattr(arguments[0], "co_filename", ""))):
        log("module", match[1].replace("/", "."))


sys.addaudithook(audit)
