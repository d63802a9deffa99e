#!/usr/bin/env python3
"""Count the copies of one input that a root sends while connected workers all download it at once.

The root has its own network namespace, whose outgoing link is limited with tc. Every byte on that link is counted,
including libp2p traffic and packet headers. Requires root.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from scripts.dev.in_venv import need

need("attrs", "swarm_bundled", "uvloop")

from harness.input_spread import measure

TARGET_COPIES: Final = 2.5


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size-mb", type=int, default=100)
    parser.add_argument("--workers", type=int, default=6)
    parser.add_argument("--rate-mbit", type=int, default=40)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        spread = measure(Path(directory), **vars(args))
    print(
        f"One {args.size_mb} MB input, {args.workers} workers, {args.rate_mbit} Mbit/s: "
        f"the root sent {spread.copies:.2f} copies in {spread.took_s:.1f} s (target: at most {TARGET_COPIES})"
    )
    sys.exit(spread.copies > TARGET_COPIES)


if __name__ == "__main__":
    main()
