"""``python -m swarm.cli.worker``, which runs ``swarm-worker``."""

import sys

from swarm.cli.worker.program import main

if __name__ == "__main__":
    sys.exit(main())
