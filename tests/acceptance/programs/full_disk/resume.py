"""Fill the disk of a local pool, and free it once the pool reports its pause. Run it in a mount namespace of its own.

Usage: resume.py DIRECTORY
"""

import logging
import os
import shutil
import subprocess
import sys
from pathlib import Path

import fillers
import swarm
from harness.scene import until
from swarm.apps.functions.pool.log import POOL_LOG

CALLS = 30
RESULT_BYTES = 500_000
#: The root keeps a quarter of the disk, so this leaves room for only a few results.
LEFT_BYTES = 20 * 1024**2


class Notices(logging.Handler):
    pause = None

    def emit(self, record):
        if "paused" in record.getMessage():
            self.pause = record.getMessage()


if __name__ == "__main__":
    disk = Path(sys.argv[1], "disk")
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m,mode=700", "disk", disk], check=True)
    os.environ.update(SWARM_PROFILE=f"{sys.argv[1]}/profile.json", XDG_DATA_HOME=str(disk))
    notices = Notices()
    POOL_LOG.addHandler(notices)
    with swarm.Pool(1) as pool:
        assert pool.submit(fillers.measure, "tea").result() == 3
        (disk / "other").write_bytes(bytes(shutil.disk_usage(disk).free - LEFT_BYTES))
        futures = [pool.submit(fillers.generate, RESULT_BYTES) for _ in range(CALLS)]
        until(lambda: notices.pause or futures[-1].done(), "the pause")
        (disk / "other").unlink()
        assert [len(future.result()) for future in futures] == [RESULT_BYTES] * CALLS
    print(notices.pause)
