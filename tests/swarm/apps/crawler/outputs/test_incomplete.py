"""The protection of outputs from runs with new gaps."""

import pytest
from moto.server import DomainDispatcherApplication

from swarm.apps.crawler.outputs.guard import check_replacement
from swarm.apps.crawler.outputs.incomplete import record_verdict
from swarm.apps.crawler.outputs.output import open_output
from swarm.apps.crawler.outputs.s3 import Bucket
from swarm.apps.crawler.outputs.target import read_target
from swarm.apps.crawler.reports.catalog import BARE_PAGES, CANCELLED, PARTIAL_PAGES, PARTIAL_ROWS, SCRIPT_PAGES
from swarm.apps.crawler.reports.decisions import Replacement
from swarm.apps.crawler.reports.failures import FailureLog, PageFailure
from swarm.client.jobs.report import JobFinding, JobReport, Severity
from swarm.errors import BadRun
from tests.swarm.apps.crawler.outputs.test_outputs import bucket  # noqa: F401 -- a fixture
from tests.swarm.apps.crawler.reports.jobs import JOB

# ruff: noqa: F811 -- the fixture is imported

COMPLETE = JobReport(job=JOB, findings=())
INCOMPLETE = JobReport(job=JOB, findings=(PARTIAL_ROWS.create(),))
OAK, ELM, FIR = ({"_url": "https://trees.example/", "name": name} for name in ("Oak", "Elm", "Fir"))


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "here"))


@pytest.fixture(
    params=["trees.csv", "trees.sqlite", "s3://tea/trees.jsonl", pytest.param("postgresql", marks=pytest.mark.postgres)]
)
def output(request):
    if request.param.startswith("s3:"):
        request.getfixturevalue("bucket")
    return request.getfixturevalue("postgres_database") if request.param == "postgresql" else request.param


def write(output, run, rows, report):
    target = read_target(output)
    with open_output(target, run) as writer:
        writer.add(run, [row | {"_task": run} for row in rows])
        decision = check_replacement(report, target, writer.identify, has_new_data=True)
        written = writer.finish(may_shrink=decision is Replacement.ALLOWED)
        record_verdict(target, report, writer.identify)
    return written


@pytest.mark.slow
def test_only_whole_rows_count_and_only_incomplete_content_is_unprotected(output, tmp_path, monkeypatch):
    write(output, "1", [OAK, ELM], COMPLETE)
    for column in ("_error", "_warning"):
        with pytest.raises(BadRun, match="replace 2 rows with 2, of which 1 may lack values"):
            write(output, column, [OAK, ELM | {"name": None, column: "the detail page is gone"}], INCOMPLETE)
    assert write(output, "2", [OAK, FIR], INCOMPLETE) == 2
    assert write(output, "3", [OAK], INCOMPLETE) == 1

    with monkeypatch.context() as other_machine:
        other_machine.setenv("XDG_STATE_HOME", str(tmp_path / "there"))
        write(output, "4", [OAK, ELM, FIR], COMPLETE)
    with pytest.raises(BadRun, match="replace 3 rows with 1"):
        write(output, "5", [OAK], INCOMPLETE)


def report_gaps(*gaps):
    return JobReport(job=JOB, findings=gaps)


@pytest.mark.slow
def test_an_output_is_protected_from_gaps_that_its_previous_run_did_not_have(output):
    write(output, "1", [OAK, ELM, FIR], report_gaps(PARTIAL_ROWS.create(2)))
    for gaps in ([PARTIAL_ROWS.create(3)], [PARTIAL_ROWS.create(2), PARTIAL_PAGES.create()], [PARTIAL_PAGES.create()]):
        with pytest.raises(BadRun, match="replace 3 rows with 2"):
            write(output, "2", [OAK, ELM], report_gaps(*gaps))
    with pytest.raises(BadRun, match="of which 3 may lack values"):
        write(output, "3", [row | {"_error": "gone"} for row in (OAK, ELM, FIR)], report_gaps(PARTIAL_ROWS.create(3)))

    assert write(output, "4", [OAK, ELM], report_gaps(PARTIAL_ROWS.create(2))) == 2
    assert write(output, "5", [OAK], report_gaps(PARTIAL_ROWS.create(1))) == 1


@pytest.mark.slow
def test_an_output_is_protected_from_doubts_that_its_previous_run_did_not_have(output):
    write(output, "1", [OAK, ELM, FIR], COMPLETE)
    with pytest.raises(BadRun, match="replace 3 rows with 2"):
        write(output, "2", [OAK, ELM], report_gaps(BARE_PAGES.create(3)))
    assert write(output, "3", [OAK, ELM, FIR], report_gaps(BARE_PAGES.create(3))) == 3
    for doubt in (SCRIPT_PAGES.create(), BARE_PAGES.create(40)):
        with pytest.raises(BadRun, match="replace 3 rows with 2"):
            write(output, "2", [OAK, ELM], report_gaps(doubt))
    assert write(output, "4", [OAK, ELM], report_gaps(BARE_PAGES.create(4))) == 2


@pytest.mark.parametrize("gaps", [[], [PARTIAL_ROWS.create()]], ids=["no marker", "marker with gaps"])
def test_an_output_of_an_earlier_release_is_protected_from_doubts(gaps, tmp_path):
    write("trees.csv", "1", [OAK, ELM, FIR], report_gaps(*gaps))
    for marker in tmp_path.rglob("*.incomplete"):
        marker.write_text(f'{(tmp_path / "trees.csv").stat().st_size}\n{{"results:partial_rows:0": 1}}')

    with pytest.raises(BadRun, match="replace 3 rows with 2"):
        write("trees.csv", "2", [OAK, ELM], report_gaps(*gaps, BARE_PAGES.create()))
    assert write("trees.csv", "3", [OAK, ELM], report_gaps(*gaps)) == 2


def end_pagination(page):
    message = f"pagination ended at /{page}"
    return JobFinding(code="repeated_page", severity=Severity.GAP, count=1, message=message, source="skip")


@pytest.mark.parametrize("create_gap", [end_pagination, CANCELLED.create])
def test_a_crawl_that_stops_elsewhere_has_a_new_gap(create_gap):
    write("trees.csv", "1", [OAK, ELM, FIR], report_gaps(create_gap(9)))
    with pytest.raises(BadRun, match="replace 3 rows with 1"):
        write("trees.csv", "2", [OAK], report_gaps(create_gap(2)))
    assert write("trees.csv", "3", [OAK, ELM], report_gaps(create_gap(9))) == 2


def report_forbidden(*paths):
    log = FailureLog(JOB)
    for path in paths:
        log.add(path, PageFailure.read(f"https://trees.example/{path}", "forbidden", ""))
    return report_gaps(*log.list_findings())


def test_a_failure_of_another_page_is_a_new_gap():
    write("trees.csv", "1", [OAK, ELM, FIR], report_forbidden("account", "admin"))
    for paths in (["account", "conifers"], ["conifers"]):
        with pytest.raises(BadRun, match="replace 3 rows with 2"):
            write("trees.csv", "2", [OAK, ELM], report_forbidden(*paths))
    assert write("trees.csv", "3", [OAK, ELM], report_forbidden("admin", "account")) == 2


@pytest.mark.parametrize("rest", ["", '\n{"results:par'], ids=["earlier release", "truncated"])
def test_a_marker_without_gaps_protects_the_output_until_the_next_write(rest, tmp_path):
    write("trees.csv", "1", [OAK, ELM], INCOMPLETE)
    (marker,) = tmp_path.rglob("*.incomplete")
    marker.write_text(f"{(tmp_path / 'trees.csv').stat().st_size}{rest}")

    with pytest.raises(BadRun, match="replace 2 rows with 1"):
        write("trees.csv", "2", [OAK], INCOMPLETE)
    assert write("trees.csv", "3", [OAK, FIR], INCOMPLETE) == 2
    assert write("trees.csv", "4", [OAK], INCOMPLETE) == 1


@pytest.mark.slow
def test_an_incomplete_run_may_create_but_not_replace_an_unreadable_object(bucket, monkeypatch):
    monkeypatch.setattr(Bucket, "read_size", lambda _: None)

    assert write("s3://tea/trees.csv", "1", [OAK, ELM], INCOMPLETE) == 2
    with pytest.raises(BadRun, match="the credentials do not allow comparing"):
        write("s3://tea/trees.csv", "2", [OAK], INCOMPLETE)
    assert b"Elm" in bucket.get_object(Bucket="tea", Key="trees.csv")["Body"].read()
    assert "_swarm-probe" not in [item["Key"] for item in bucket.list_objects_v2(Bucket="tea")["Contents"]]


@pytest.mark.slow
def test_unreadable_object_is_kept_if_the_service_ignores_conditions(bucket, monkeypatch):
    write("s3://tea/locked/trees.csv", "1", [OAK, ELM, FIR], COMPLETE)
    serve = DomainDispatcherApplication.__call__

    def serve_write_only(application, environ, start_response):
        environ.pop("HTTP_IF_NONE_MATCH", None)
        if environ["REQUEST_METHOD"] in ("HEAD", "GET", "DELETE"):
            start_response("403 Forbidden", [("Content-Length", "0")])
            return []
        return serve(application, environ, start_response)

    with monkeypatch.context() as patch:
        patch.setattr(DomainDispatcherApplication, "__call__", serve_write_only)
        with pytest.raises(BadRun, match="the service may ignore If-None-Match"):
            write("s3://tea/locked/trees.csv", "2", [OAK], INCOMPLETE)
    assert b"Fir" in bucket.get_object(Bucket="tea", Key="locked/trees.csv")["Body"].read()
