"""The rows of the table: each feature, and the peer or floor to compare it with."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import httpx

import swarm.outputs
from scripts.bench.timing import floors
from scripts.bench.timing.stage import Stage
from swarm.wire import NewTask

#: A shell command, which can use the stage's variables, or a function.
Action = str | Callable[[Stage], object]

TASKS_PER_REQUEST = 500


class Floor(NamedTuple):
    name: str
    action: Action


class Row(NamedTuple):
    interface: str
    feature: str
    action: Action
    floor: Floor
    #: An action that runs first and is not timed. A row that has one, even ``true``, is never repeated.
    prepare: Action | None = None


def get(path: str, stage: Stage) -> None:
    stage.request(path.format(job=stage.job, task=stage.task))


def get_all(path: str, stage: Stage) -> None:
    path = path.format(job=stage.job)
    page = stage.request(path).json()["data"]
    while page.get("next") and page["items"]:
        page = stage.request(f"{path}&cursor={page['next']}", is_first=False).json()["data"]


def get_uncached(path: str, stage: Stage) -> None:
    get(f"{path}{'&' if '?' in path else '?'}unused={uuid.uuid4()}", stage)


def post_tasks(stage: Stage) -> None:
    """Submit the site's URLs with a label that no worker has, so that they do not run."""
    for start in range(0, stage.size, TASKS_PER_REQUEST):
        urls = stage.urls[start : start + TASKS_PER_REQUEST]
        tasks = [{"kind": "fetch", "urls": [url], "requires": {"labels": ["http"]}} for url in urls]
        stage.request("/v1/tasks", {"tasks": tasks}, is_first=not start, **{"Idempotency-Key": uuid.uuid4().hex})


def submit_tasks(stage: Stage) -> None:
    requires = swarm.wire.Requires(labels=("python",))
    stage.client.submit(NewTask(kind="fetch", urls=(url,), requires=requires) for url in stage.urls)


def get_latest_report(stage: Stage) -> None:
    path = f"/v1/jobs/{next(stage.client.jobs()).id}/report"
    while '"unchecked"' in stage.request(path).text:
        pass


def start_mcp(stage: Stage) -> None:
    with stage.open_mcp() as session:
        session.list_tools()


def call_mcp(tool: str, stage: Stage, **arguments: object) -> None:
    stage.mcp.call(tool, url=stage.start_url, **arguments)


def fetch_page(stage: Stage) -> None:
    with httpx.HTTPTransport(verify=False) as transport:  # loading the CA certificates is slow
        transport.handle_request(httpx.Request("GET", stage.start_url)).read()


FIELDS = "-e title=title::text"
UNLIMITED = "--allow-private on --rate 0"
UNASSIGNED = "swarm submit list.txt --detach --label nobody"
CALLS = "python pools.py swarm $SIZE"
BACKUP = "swarm-root backup out/backup"
WARM_MCP = partial(call_mcp, "read_page")

START = Floor("Python's start", "python -c pass")
CRAWL = Floor("aiohttp loop", "echo $URL > urls.txt && python run_floor.py follow 16")
FETCH = Floor("aiohttp loop", "cp list.txt urls.txt && python run_floor.py list 16")
ONE_PAGE = Floor("aiohttp loop", "echo $URL > urls.txt && python run_floor.py list 1")
ONE_REQUEST = Floor("httpx request", fetch_page)
JSONL = Floor("orjson", "python floors.py write_jsonl")
CSV = Floor("csv", "python floors.py write_csv")
READ_ROWS = Floor("orjson", lambda _: floors.read_rows())
COPY_ARCHIVE = Floor("`cp`, `sha256sum`", "cp job.car out/copy.car && sha256sum out/copy.car")
COPY_DATA = Floor("`cp`, `sync`", "rm -rf out/copy && cp -r $SWARM_ROOT_DATA out/copy && sync out/copy/ledger.sqlite")
ROUND_TRIP = Floor("aiohttp, same bytes", Stage.repeat_requests)
XARGS = Floor("`xargs -P2`", "seq $SIZE | xargs -P2 -n1 /bin/echo")
EXECUTOR = Floor("standard pool", "python pools.py submit $SIZE")

command = partial(Row, "Command")
python = partial(Row, "Python")
tool = partial(Row, "MCP")


def export(extension: str, floor: Floor) -> Row:
    return command(f"`results -o` {extension}", f"swarm results $JOB -o out/rows.{extension}", floor, prepare="true")


def drop_in(feature: str, style: str) -> Row:
    program = f"pools.py {style} $SIZE"
    return command(f"`python`, {feature}", f"swarm python --no-local {program}", Floor("`python`", f"python {program}"))


def route(path: str, read: Callable[[str, Stage], None] = get) -> Row:
    return Row("HTTP", f"`{path.partition('?')[0]}`", partial(read, path), ROUND_TRIP)


def page(path: str) -> Row:
    return Row("Dashboard", f"`{path}`", partial(get_uncached, path), ROUND_TRIP)


#: The rows that add jobs come last, so that the others always read the same ledger.
ROWS = [
    command("`--help`", "swarm --help", START),
    command("`status`", "swarm status", START),
    command("`workers`", "swarm workers", START),
    command("`ls`", "swarm ls", START),
    command("`ls --all`", "swarm ls --all", START),
    command("`ls JOB --all`", "swarm ls $JOB --all", JSONL),
    command("`show JOB`", "swarm show $JOB", START),
    command("`show TASK`", "swarm show $TASK", START),
    command("`why URL`", "swarm why $URL", START),
    command("`search`", "swarm search attic", START),
    command("`fields`", "swarm fields $JOB", START),
    command("`results`", "swarm results $JOB", JSONL),
    export("jsonl", JSONL),
    export("csv", CSV),
    export("sqlite", Floor("sqlite3", "python floors.py write_sqlite")),
    export("parquet", Floor("pyarrow", "python floors.py write_parquet")),
    export("warc.gz", Floor("`gzip`", "gzip < pages.html > out/pages.gz")),
    export("car", COPY_ARCHIVE),
    command("`results job.car`", "swarm results job.car", JSONL),
    command("`verify job.car`", "swarm verify job.car", COPY_ARCHIVE),
    command("`parse`", "swarm parse $JOB -e heading=h1::text", Floor("lexbor loop", "python floors.py parse_pages")),
    command("`swarm-root backup`", BACKUP, COPY_DATA, prepare="true"),
    command("`swarm-root backup`, again", BACKUP, COPY_DATA, prepare=BACKUP),
    command("`swarm-root restore`", "swarm-root restore out/backup --data out/root --inspect", COPY_DATA, BACKUP),
    python("`Client.jobs`", lambda stage: list(stage.client.jobs()), READ_ROWS),
    python("`Client.tasks`", lambda stage: list(stage.client.tasks(job=stage.job)), READ_ROWS),
    python("`Client.results`", lambda stage: list(stage.client.results(stage.job)), READ_ROWS),
    python("`read_verdict`", lambda stage: swarm.outputs.read_verdict(stage.client, stage.job), READ_ROWS),
    python(
        "`save`, csv",
        lambda stage: swarm.outputs.save(stage.client, stage.job, "out/rows.csv"),
        Floor("csv", lambda _: floors.write_csv()),
        prepare="true",
    ),
    *map(route, ("/v1/status", "/v1/jobs", "/v1/jobs/{job}", "/v1/jobs/{job}/report", "/v1/tasks/{task}", "/metrics")),
    route("/v1/search?q=attic"),
    route("/v1/tasks?job={job}&limit=500", get_all),
    route("/v1/jobs/{job}/results?limit=500", get_all),
    *map(page, ("/", "/jobs", "/jobs/{job}", "/tasks", "/tasks/{task}", "/sites", "/workers")),
    tool("Start, list the tools, exit", start_mcp, Floor("importing `mcp`", "python -c 'import mcp.server'")),
    tool("`read_page`", WARM_MCP, ONE_REQUEST, prepare=WARM_MCP),
    tool("`try_fields`", partial(call_mcp, "try_fields", extract={"title": "h1::text"}), ONE_REQUEST, WARM_MCP),
    tool("`start_job`, until done", lambda stage: stage.mcp_job, CRAWL, prepare=WARM_MCP),
    tool(
        "`get_rows`, all parts",
        lambda stage: stage.mcp.read_parts("get_rows", job=stage.mcp_job),
        READ_ROWS,
        prepare=lambda stage: stage.mcp_job,
    ),
    command("`try`, one page", f"swarm try $URL {FIELDS} --allow-private on", ONE_PAGE),
    command("`submit`, one page", f"swarm submit $URL {FIELDS} -o out/rows.jsonl", ONE_PAGE, prepare="true"),
    command("`submit`", f"swarm submit list.txt {FIELDS} -o out/rows.jsonl", FETCH, prepare="true"),
    command("`crawl`, local", f"env $LOCAL swarm crawl $URL {FIELDS} {UNLIMITED} -o out/rows.jsonl", CRAWL, "true"),
    python(
        "`crawl`",
        lambda stage: list(swarm.crawl(stage.start_url, title="title::text", client=stage.client)),
        CRAWL,
        prepare="true",
    ),
    drop_in("`Executor.submit`", "submit"),
    drop_in("`Executor.map`", "map"),
    drop_in("`multiprocessing`", "multiprocessing"),
    drop_in("joblib", "joblib"),
    command("`each`", "seq $SIZE | swarm each '/bin/echo {}'", XARGS, prepare="swarm each 'true {}' 1"),
    python("`Pool.submit`, local", f"env $LOCAL {CALLS}", EXECUTOR),
    python("`Pool.submit`", CALLS, EXECUTOR, prepare="python pools.py swarm 1"),
    Row("HTTP", "The first report of calls", get_latest_report, ROUND_TRIP, prepare=CALLS),
    command("`submit --detach`", UNASSIGNED, JSONL, prepare="true"),
    command("`cancel`", "swarm cancel $(cat out/job)", JSONL, prepare=f"{UNASSIGNED}2 > out/job"),
    python("`Client.submit`", submit_tasks, READ_ROWS, prepare="true"),
    Row("HTTP", "`POST /v1/tasks`", post_tasks, ROUND_TRIP, prepare="true"),
]
