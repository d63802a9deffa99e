"""The link between a requester's program and its scenario."""

import concurrent.futures
import json
import os
import time


def open_executor(**pool_options):
    """Return a ``swarm.Pool`` with these options, or the standard executor that ``swarm python`` replaces."""
    if os.environ["LAB_INTERFACE"] != "Pool":
        return concurrent.futures.ProcessPoolExecutor()
    import swarm

    return swarm.Pool(**pool_options, **json.loads(os.environ.get("LAB_POOL_OPTIONS", "{}")))


def report(**fields):
    """Send values to the scenario, with the Unix time as ``at``."""
    print(json.dumps({"at": time.time(), **fields}), flush=True)
