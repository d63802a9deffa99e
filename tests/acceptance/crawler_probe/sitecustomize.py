"""A probe that every Python process loads if this directory is on its path. It logs the use of the crawler.

Each line of ``$PROBE_DIRECTORY/log`` is ``[PROGRAM, EVENT, SUBJECT]``. The events are ``spawn`` for a subprocess,
``call`` for crawler code that runs while the file ``$PROBE_DIRECTORY/calling`` exists, and ``setup`` for the rest.
"""

import json
import os
import re
import sys
import threading

DIRECTORY = os.environ["PROBE_DIRECTORY"]
PROGRAM = next((word for word in sys.orig_argv if word in ("swarm-root", "swarm-worker")), "script")
CRAWLER = re.compile(r"/((?:swarm|rendezvous(?:/ledger|/policy)?)/crawler/.+)")

_logged = set()


def log(event, subject):
    if (event, subject) not in _logged:
        _logged.add((event, subject))
        with open(os.path.join(DIRECTORY, "log"), "a") as file:
            file.write(json.dumps([PROGRAM, event, subject]) + "\n")


def trace(frame, event, argument):
    code = frame.f_code
    if "/crawler/" in code.co_filename and (match := CRAWLER.search(code.co_filename)):
        is_calling = os.path.exists(os.path.join(DIRECTORY, "calling"))
        log("call" if is_calling else "setup", f"{match[1]}:{code.co_qualname}")


def audit(event, arguments):
    if event == "subprocess.Popen":
        log("spawn", " ".join(map(str, arguments[1])))


sys.addaudithook(audit)
sys.settrace(trace)
threading.settrace(trace)
