"""Archives of jobs that a real root and worker ran, read back from files and from real Kubo nodes."""

import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from harness.free_port import free_port
from harness.services.kubo import running_kubo
from swarm.cli.crawling.export_process import export
from swarm.protocol.deliveries import ExportRequest, ScheduleOutput
from tests.conformance import test_repair, test_steps
from tests.conformance.test_steps import last_job

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("archives")]

root, client, swarm, site = test_steps.root, test_steps.client, test_steps.swarm, test_steps.site

#: Larger than one block.
PHOTO = bytes(range(256)) * 5_000
TITLES = ("-e", "title=h1::text")


@pytest.fixture(scope="module")
def kubo(tmp_path_factory, needs_kubo):
    with running_kubo(tmp_path_factory.mktemp("kubo")) as kubo:
        yield kubo


@pytest.fixture
def leave_root(monkeypatch):
    """Return a function after which no root is reachable."""
    return lambda: monkeypatch.setenv("SWARM_URL", f"http://127.0.0.1:{free_port()}")


def export_all(swarm, source, directory):
    """Return everything that the commands produce for a job or an archive."""
    Path(directory).mkdir()
    results = [swarm("results", source, *flags) for flags in ([], ["--failed"], ["-f", "csv", "--no-ids"])]
    for name in ("rows.jsonl", "rows.csv", "rows.sqlite"):
        results.append(swarm("results", source, "-o", f"{directory}/{name}", "--bodies", f"{directory}/bodies"))
    with closing(sqlite3.connect(f"{directory}/rows.sqlite")) as database:
        table = database.execute("SELECT _url, _task, _cid, name, price FROM pages ORDER BY name").fetchall()
    paths = (path for path in Path(directory).rglob("*") if path.is_file() and path.suffix != ".sqlite")
    files = {str(path.relative_to(directory)): path.read_bytes() for path in paths}
    shutil.rmtree(directory)
    return [(result.code, result.out, result.err.replace(source, "JOB")) for result in results], table, files


def test_archive_gives_the_same_joined_rows_and_files_as_the_root(swarm, site, client, root, leave_root):
    site.pages["/"] = test_steps.listing("a", "b", "gone", next_link="/2")
    site.pages["/2"] = test_steps.listing("b", "c")
    site.pages |= {f"/p/{name}": f'<i>{ord(name)}</i><img src="/photo.png">' for name in "abc"} | {"/photo.png": PHOTO}
    fields = ("--each", "li", "-e", "name=b::text", "--next", ".next", "--detail", "a")
    details = (
        "--detail-extract",
        "price=i::text",
        "--detail-extract",
        "photo=img::attr(src)",
        "--download",
        "photo",
        "--unique",
        "name",
    )
    crawled = swarm("crawl", site.url, *fields, *details, "-o", "shop.car")
    job = last_job(client).id
    again = swarm("results", job, "-o", "again.car")
    output = ScheduleOutput(location=str(Path.cwd() / "delivered.car"))
    options = {"name": "delivered.car", "force": False, "is_truncated": False}
    export(ExportRequest(url=root.url, key=root.operator_key, job=job, output=output, **options))
    expected = export_all(swarm, job, "out")
    shutil.rmtree("files")
    leave_root()

    assert export_all(swarm, "shop.car", "out") == expected
    assert [row[3:] for row in expected[1]] == [("a", "97"), ("b", "98"), ("c", "99"), ("gone", None)]
    assert [path.read_bytes() for path in Path("files").iterdir()] == [PHOTO]
    assert swarm("results", "shop.car", "-o", "copy.car").code == again.code == crawled.code == 4
    for name in ("again.car", "delivered.car", "copy.car"):
        assert Path(name).read_bytes() == Path("shop.car").read_bytes()

    key = root.join_link.rpartition(".")[2]
    verified = swarm("verify", "shop.car", "--signer", key)
    assert (verified.code, verified.err) == (0, "every block and the signature are valid\n")
    assert f"archive {verified.out.split()[1]}, signed by {key}\n" in crawled.err
    assert verified.out.partition("\nworker ")[2].split()[:2] == [root.api.workers()[0]["address"], "6"]


def test_archive_has_repaired_rows_and_keeps_the_verdict_on_a_bad_run(swarm, site, client, leave_root):
    command = ("crawl", site.url, *test_repair.FIELDS)
    test_repair.fill(site, test_repair.OLD)
    swarm(*command, "-o", "teas.csv")
    test_repair.fill(site, test_repair.NEW)
    swarm(*command, "-o", "bad.car")
    swarm(*command, *test_repair.REPAIR, "-o", "repaired.car")
    live = swarm("results", last_job(client).id)
    kept = swarm("results", "bad.car", "-o", "repaired.car")
    leave_root()

    archived = swarm("results", "repaired.car")
    assert test_repair.read_teas(archived.rows) == sorted(test_repair.TEAS.values())
    assert (archived.out, archived.err) == (live.out, live.err)
    assert "price was repaired in 6 rows" in swarm("verify", "repaired.car").err

    before = Path("teas.csv").read_text()
    refused = swarm("results", "bad.car", "-o", "teas.csv")
    assert (kept.code, refused.code, Path("teas.csv").read_text()) == (6, 6, before)
    assert "swarm results bad.car --accept -o teas.csv" in refused.err
    assert swarm("results", "bad.car", "--accept", "-o", "teas.csv").code == 0
    parsed = swarm("parse", "bad.car", "-e", "title=main h1::text", "-e", "price=.cost::text")
    assert test_repair.read_teas(parsed.rows) == sorted(test_repair.TEAS.values())
    assert "cleared" not in parsed.err


@pytest.mark.kubo
def test_published_job_is_pinned_by_a_second_node_and_read_without_a_root(
    *, swarm, site, client, root, kubo, tmp_path, leave_root
):
    site.pages |= {"/": '<h1>Home</h1><a href="/tea">', "/tea": "<h1>Tea</h1><p>green</p>" + " " * len(PHOTO)}
    live = swarm("crawl", site.url, *TITLES, "--header", "Accept-Language: en")
    job = last_job(client).id
    published = swarm("publish", job, "--yes", "--ipfs", kubo.multiaddr)
    assert published.code == 0, published.err
    cid = published.out.strip()
    leave_root()

    with running_kubo(tmp_path / "second") as second:
        second.call("swarm/connect", arg=kubo.addresses()[0])
        second.call("pin/add", arg=cid)
        second.call("swarm/disconnect", arg=kubo.addresses()[0])
        node = ("--ipfs", second.multiaddr)

        assert swarm("results", f"ipfs://{cid}", *node).out == live.out
        assert second.call("cat", arg=f"{cid}/rows.jsonl").text == live.out
        task = json.loads(second.call("cat", arg=f"{cid}/results/0000000/tasks.jsonl").text.splitlines()[1])
        manifest = second.call("cat", arg=f"{cid}/results/0000000/manifests/{task['task']}.json").json()
        body = manifest["outcomes"][0]["body"]["cid"]
        assert second.call("cat", arg=f"{cid}/results/0000000/content/{body}").text == site.pages["/tea"]
        assert swarm("parse", cid, "-e", "kind=p::text", *node).rows == [{"_url": f"{site.url}/tea", "kind": "green"}]
        assert swarm("verify", f"ipfs://{cid}", "--signer", root.join_link.rpartition(".")[2], *node).code == 0
        Path("exported").write_bytes(second.call("dag/export", arg=cid).content)
        assert swarm("results", "exported").out == live.out
        assert swarm("publish", "exported", "--yes", *node).out == published.out

        second.call("pin/rm", arg=cid)
        second.call("block/rm", arg=body)
        incomplete = swarm("verify", f"ipfs://{cid}", *node, "--ipfs-timeout", "0.5")
        assert incomplete.code == 1
        assert "is incomplete: block " in incomplete.err


def test_job_with_credentials_needs_a_flag_and_its_archive_does_not_have_them(swarm, site, client, kubo):
    site.pages["/"] = "<h1>Orders</h1>"
    swarm("crawl", site.url, *TITLES, "--header", "X-Token: hunter2", "--cookie", "session=hunter3")
    command = ("publish", last_job(client).id, "--yes", "--ipfs", kubo.multiaddr)
    blocks = kubo.call("refs/local").text

    refused = swarm(*command)

    assert (refused.code, refused.out) == (2, "")
    assert "a request used cookies, a login, a custom header or a worker's profile" in refused.err
    assert sorted(kubo.call("refs/local").text.split()) == sorted(blocks.split())
    content = kubo.call("dag/export", arg=swarm(*command, "--allow-secrets").out.strip()).content
    assert b"Orders" in content
    assert b"hunter" not in content
    assert site.tokens == {"hunter2"}
