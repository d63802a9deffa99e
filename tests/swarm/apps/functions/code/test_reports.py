"""What a pool does with the report of a mock worker."""

import sys

import msgspec
import pytest

from swarm.apps.functions.pool.bundles import Bundle
from swarm.apps.functions.pool.gaps import build_difference_error
from swarm.apps.functions.pool.notices import Notices
from swarm.client import Result
from swarm.content.call_reports import decode_report
from swarm.content.environment import MAX_OBSERVATIONS, OWN_PYTHON, PYTHONS, EnvironmentReport, Kind
from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import raw_cid
from swarm.model import Reason, Status
from tests.swarm.apps.functions.code.projects import collect, install


class Job:
    """A bundle, and the files of each version that it has uploaded."""

    def __init__(self, project, files=None):
        self.uploads = []
        self.bundle = Bundle("job.f", collect(project, {"job.py": "", **(files or {})}), self.upload, Notices())

    def upload(self, directory):
        files = {str(file.relative_to(directory)): file.read_text() for file in directory.rglob("*") if file.is_file()}
        self.uploads.append(files)
        return ContentRef(raw_cid(repr(files).encode()), 1)

    def fail(self, observations, detail="", python=OWN_PYTHON):
        report = encode(observations, python)
        result = Result(
            task="1", urls=(), status=Status.FAILED, reason=Reason.EXECUTOR_ERROR, detail=detail, report=report
        )
        return self.bundle.review(result, self.bundle.ref, "job.f")


def encode(observations, python=OWN_PYTHON):
    return msgspec.json.encode({"environment": {"python": python, "observations": observations}}).decode()


@pytest.mark.slow
def test_a_report_adds_only_lock_entries_of_installed_releases(project, index):
    install(project, "tinyfast", "1.0", requires=["unpublished"])
    install(project, "unpublished", "1.0")
    install(project, "checkout", "1.0", extra_files={"checkout-1.0.dist-info/direct_url.json": '{"dir_info": {}}'})
    job = Job(project, {"passwords.py": "", "diary.txt": ""})
    (project / "job.py").write_text("import passwords")
    names = ["tinyfast", "tinymath", "unpublished", "checkout", "passwords", "passwords.a", "diary.txt"]
    job.fail([(kind, name) for kind in Kind for name in names])
    first, second = job.uploads
    assert [package["name"] for package in msgspec.json.decode(second["lock.json"])["packages"]] == ["tinyfast"]
    assert first == second | {"lock.json": "{}"}
    assert sys.modules.keys().isdisjoint(names)


@pytest.mark.slow
def test_a_call_is_repeated_once_and_only_for_a_package_that_this_machine_has(project, index):
    install(project, "tinyfast", "1.0")
    job = Job(project)
    assert not job.fail([("module", "absent")])
    assert job.fail([("module", "tinyfast")])
    assert not job.fail([("module", "tinyfast")])


@pytest.mark.slow
def test_a_report_stays_text_and_its_error_is_bounded(project):
    job = Job(project)
    names = [
        "\x1b[2J\nDone.",
        "",
        "\0",
        ".",
        "..",
        "*",
        "/",
        "a" * 500,
        "[",
        "=",
        f"{project.parent}/**/**/**/x",
        "os.x",
    ]
    observations = [(kind, name) for kind in [*Kind, "unknown"] for name in names]
    observations += [("written", f"/{number}/file") for number in range(1000)]
    gaps = job.bundle.list_gaps(EnvironmentReport(OWN_PYTHON, tuple(observations)), job.bundle.ref)
    message = str(build_difference_error("job.f", gaps))
    assert "\x1b" not in message
    assert "\nDone." not in message
    assert message.count("\n") < 200


@pytest.mark.parametrize(
    "report",
    [encode([("path", "a")] * (MAX_OBSERVATIONS + 1)), encode([("path", "a" * 501)]), encode([], "3.11\n")],
    ids=["count", "length", "version"],
)
def test_an_invalid_report_is_discarded(report):
    assert decode_report(report).environment is None


def test_files_and_variables_are_compared_again_for_each_call(project, monkeypatch):
    bundle = Job(project).bundle
    report = EnvironmentReport(OWN_PYTHON, ((Kind.PATH, "rates.json"), (Kind.VARIABLE, "LAB_*")))
    assert bundle.list_gaps(report, bundle.ref) == []
    (project / "rates.json").write_text("{}")
    monkeypatch.setenv("LAB_RATE", "2")
    assert [gap.kind for gap in bundle.list_gaps(report, bundle.ref)] == [Kind.PATH, Kind.VARIABLE]


def test_another_version_of_python_is_named_once(project, caplog):
    other = max(set(PYTHONS) - {OWN_PYTHON})
    job = Job(project, {"pyproject.toml": f'[project]\nrequires-python = "!={other}.*"'})
    for _ in range(2):
        job.fail([], python=other)
    assert caplog.text.count(f"a worker uses Python {other}, but this program has {OWN_PYTHON}") == 1
    assert f"requires-python excludes {other}" in caplog.text


@pytest.mark.slow
def test_a_renewed_bundle_has_a_new_version_with_the_same_code_and_packages(project, index):
    install(project, "tinyfast", "1.0")
    job = Job(project)
    versions = {job.bundle.ref}
    for _ in range(20):
        job.bundle.renew()
        versions.add(job.bundle.ref)
    assert len(versions) == 21
    assert job.fail([(Kind.MODULE, "tinyfast")], "No module named 'tinyfast'")  # renewals use up no versions
    job.bundle.renew()
    extended, renewed = job.uploads[-2:]
    assert "tinyfast" in renewed["lock.json"]
    assert {name for name, _ in extended.items() ^ renewed.items()} == {"renewals"}
