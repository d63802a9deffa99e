"""A program for 0.7.0, with crawls, a client, a custom worker and a queue.

Its arguments are ``worker LINK`` if it has started itself as the custom worker.
"""

import asyncio
import csv
import logging
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import swarm
from swarm.client import Client
from swarm.content.manifest import UrlOutcome
from swarm.errors import ApiError, IncompleteRun
from swarm.executors.base import Execution, TaskFailed
from swarm.outputs import read_verdict, save
from swarm.queue import open_queue
from swarm.wire import NewTask, Requires
from swarm.worker import Worker
from swarm.worker.embed import FunctionExecutor
from swarm.worker.settings import WorkerSettings

PAGES = {
    "/": "<h1>Teas</h1><ul><li><a href=/assam>Assam</a></li><li><a href=/sencha>Sencha</a></li></ul>",
    "/assam": "<h1>Assam</h1><p>$3.10</p>",
    "/sencha": "<h1>Sencha</h1><p>$5.50</p><a href=/mate>Mate</a>",
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path in PAGES else 404)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(PAGES.get(self.path, "").encode())

    def log_message(self, *_):
        pass


async def measure(task, tools):
    page = await tools.fetch(task.urls[0])
    file = await tools.store(page.body.upper())
    return {"bytes": len(page.body), "cid": file.cid}


async def mirror(task, tools):
    outcomes = []
    for url in task.urls:
        try:
            page = await tools.fetch(url)
        except TaskFailed as error:
            outcomes.append(UrlOutcome(url=url, reason=error.reason, detail=error.detail))
        else:
            outcomes.append(UrlOutcome(url=url, status=page.status, body=await tools.store(page.body)))
    return Execution(outcomes=tuple(outcomes))


def double(task, tools):
    if task.spec["number"] < 0:
        raise TaskFailed("negative", "no such amount")
    return 2 * task.spec["number"]


def work(link):
    data = Path.home() / "custom-worker"
    settings = WorkerSettings(data=data, allow_private=True, p2p=False, labels=("eu",))
    executors = {"measure": measure, "mirror": mirror, "double": FunctionExecutor(double, version="2")}
    Worker(link, settings=settings, **executors).run()


def show_crawls(client, site):
    rows = swarm.crawl(site, client=client, require="price", title="h1::text", price="p number:")
    print("crawl:", sorted((row["_url"].removeprefix(site), row["title"], row["price"]) for row in rows))
    print("crawl verdict:", rows.verdict.is_complete, len(rows.verdict.dead_links))

    async def list_names():
        rows = swarm.acrawl(site, client=client, each="li", extract={"name": "a::text"}, options={"depth": 0})
        return [row["name"] async for row in rows]

    print("acrawl:", asyncio.run(list_names()))
    try:
        list(swarm.crawl(site, client=client, title="h1::text", options={"strict": True}))
    except IncompleteRun as error:
        print("strict:", type(error).__name__)


def show_outputs(client, site):
    spec = {"extract": {"title": "h1::text"}}
    tasks = [NewTask(kind="scrape", urls=(site + path,), spec=spec) for path in ("/assam", "/sencha", "/mate")]
    job = client.submit(tasks, name="teas").job
    output = Path.home() / "teas.csv"
    print("saved:", save(client, job, str(output), force=True))
    with output.open() as file:
        print("saved rows:", [row["title"] for row in csv.DictReader(file)])
    verdict = read_verdict(client, job)
    print("verdict:", verdict.is_complete, [(gap.reason, gap.is_failure) for gap in verdict.gaps])
    view = client.job(job)
    print("job:", view.name, view.total, view.done, sorted(view.counts.items()))
    print("retried:", client.retry_job(job)["changed"], list(client.watch(job))[-1].done)
    client.delete_job(job)
    try:
        client.job(job)
    except ApiError as error:
        print("deleted:", type(error).__name__)


def show_custom_kinds(client, site):
    job = client.open_job("custom")
    tasks = [
        NewTask(kind="measure", urls=(f"{site}/assam",), meta={"shelf": 1}, requires=Requires(labels=("eu",))),
        NewTask(kind="mirror", urls=(f"{site}/sencha", f"{site}/mate")),
        *(NewTask(kind="double", spec={"number": number}, max_attempts=1) for number in (21, -1)),
    ]
    client.submit(tasks, job=job)
    client.close_job(job)
    print("completed:", sorted(str(result.status) for result in client.as_completed(job)))
    measured, mirrored, doubled, failed = client.results(job)
    print("measure:", measured.meta, measured.records[0]["bytes"], client.content(measured.records[0]["cid"]))
    print("mirror:", [(outcome.status, outcome.reason) for outcome in mirrored.manifest.outcomes])
    print("double:", list(doubled.records), failed.reason, failed.detail, client.task(failed.task).attempts)
    client.add_schedule("nightly", "@yearly", tasks[2:3])
    print("schedule:", [list(result.records) for result in client.results(client.run_schedule("nightly"), follow=True)])


def show_queue():
    with open_queue("memory:") as queue:
        queue.push("https://shop.example/assam")
        delivery = queue.pop()
        print("queue:", delivery.task.urls, delivery.deliveries, queue.ack(delivery), queue.stats().done)


def main():
    logging.getLogger("swarm.crawling").setLevel(logging.ERROR)  # its warnings have the site's port
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    site = f"http://127.0.0.1:{server.server_port}"
    command = [sys.executable, __file__, "worker", os.environ["JOIN_LINK"]]
    worker = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        with Client(os.environ["SWARM_URL"], os.environ["SWARM_KEY"]) as client:
            show_crawls(client, site)
            show_outputs(client, site)
            show_custom_kinds(client, site)
        show_queue()
    finally:
        worker.terminate()
        print("worker:", worker.wait())


if __name__ == "__main__":
    if sys.argv[1:2] == ["worker"]:
        work(sys.argv[2])
    else:
        main()
