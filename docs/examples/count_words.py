"""A custom worker that counts the words on each page, for tasks of the kind `crawl`.

    python docs/examples/count_words.py 'https://root.example/join#INVITE.KEYID'

The worker stores, uploads and reports the records that the function returns. `tools.fetch` applies robots.txt, the
worker's size and time limits, and its private address check.
"""

from __future__ import annotations

import argparse
import re
from pathlib import Path
from typing import Any

from swarm.executors.base import Tools
from swarm.wire import TaskBody
from swarm.worker import Worker
from swarm.worker.settings import WorkerSettings


async def crawl(task: TaskBody, tools: Tools) -> list[dict[str, Any]]:
    """Count the words on each of the task's pages."""
    records = []
    for url in task.urls:
        page = await tools.fetch(url)  # a failed fetch fails the task with the same reason
        text = re.sub(r"<[^>]*>", " ", page.body.decode(page.charset or "utf-8", errors="replace"))
        records.append({"page": page.final_url, "words": len(text.split())})
    return records


def main() -> None:
    """Join the swarm and run tasks until Ctrl-C."""
    parser = argparse.ArgumentParser(description="Run a worker that counts the words on each page.")
    parser.add_argument("link", help="join link from the swarm's operator")
    parser.add_argument("--data", type=Path, default=Path("count-words"), help="directory for keys and results")
    parser.add_argument("--allow-private", action="store_true", help="allow loopback and private addresses")
    args = parser.parse_args()
    settings = WorkerSettings(slots=4, data=args.data, allow_private=args.allow_private)
    Worker(args.link, settings=settings, crawl=crawl).run()


if __name__ == "__main__":
    main()
