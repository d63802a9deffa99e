"""A sandboxed worker has the program's environment, or its calls raise an error that says what differs."""

import importlib
import json
import mimetypes
import os
import socket
import sqlite3
import subprocess
import textwrap
from contextlib import closing
from pathlib import Path

import pytest

import swarm
from harness import preloaded
from harness.package_index import Index, list_files, write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, until
from scripts.dev.installer import OTHER_PYTHON
from swarm.apps.crawler.outputs.car.writer import write_archive
from swarm.content.calls import CODE_KIND
from swarm.content.environment import OWN_PYTHON
from swarm.wire import MAX_LABELS
from tests.acceptance.calls import lock_package, result, run_bundle

MAIN = """
if __name__ == "__main__":
    import sys, swarm
    def show(futures):
        print([type(future.exception()).__name__ if future.exception() else future.result() for future in futures])
        print(futures[0].exception() or "", end="", file=sys.stderr)
    size = None if "together" in sys.argv else 1
    with swarm.Pool(size, accept_gaps="accept" in sys.argv, include=[one for one in sys.argv if "json" in one]) as pool:
        show([pool.submit(f) for _ in range(3)])
    if "attach" in sys.argv:
        show(swarm.Pool(accept_gaps="accept" in sys.argv).attach(pool.job))
    if "export" in sys.argv:
        import os, subprocess
        command = [os.path.join(os.path.dirname(sys.executable), "swarm"), "results", pool.job]
        print(subprocess.run(command, stdout=subprocess.DEVNULL).returncode)
"""
GAPS = str(["GapError"] * 3)
LOOKUPS = """
import configparser, glob, importlib, netrc, os, pkgutil, shutil, subprocess, tempfile
from contextlib import suppress
from pathlib import Path

HERE = Path(__file__).resolve().parent
SCALE = os.environ.get("LAB_" + "SCALE")

def f():
    configparser.ConfigParser().read("settings.ini")
    list(os.walk("pictures")), glob.glob("*.csv"), list(HERE.rglob("*.tsv"))
    (HERE.parent / "above.txt").exists(), os.access("model.bin", os.R_OK), (Path.home() / ".lab.ini").is_file()
    [os.path.exists(f"parts/{number}.txt") for number in range(1000)]
    with suppress(ImportError):
        importlib.import_module("plug" + "in")
    with suppress(OSError):
        subprocess.run(["lab-tool"])
    list(pkgutil.iter_modules(["addons"])), (Path.home() / "job.lock").unlink(missing_ok=True)
    for attempt in (netrc.netrc, lambda: open("a.log", "a"), lambda: open("logs/b", "w"), lambda: os.makedirs("x/y")):
        with suppress(OSError):
            attempt()
    tempfile.mkstemp()
    for directory in (Path("/tmp/results"), Path.home() / ".lab", Path(tempfile.gettempdir())):
        directory.mkdir(exist_ok=True)
        (directory / "out.txt").write_text("")
    return {name: value for name, value in os.environ.items() if name.startswith("APP_")}
"""
HARMLESS = """
import glob, importlib.metadata, mimetypes, os, pickle, platform, shutil, socket, subprocess, sys, tempfile, zoneinfo
from pathlib import Path
import cachinglib, swarm

os.environ.setdefault("LAB_MODE", "fast")
sys.path.insert(0, "vendor/lib")
import colorsys

class Reader:
    opener = open

def f():
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy2(__file__, f"{directory}/copy")
        os.listdir(directory), tempfile.mkstemp()
    Reader().opener(__file__).close(), pickle.loads(pickle.dumps(os.stat))(".")
    list(importlib.metadata.distributions()), os.makedirs(os.getcwd(), exist_ok=True), Path().mkdir(exist_ok=True)
    os.path.exists("nowhere.txt"), os.getenv("UNSET"), os.environ["HOME"], shutil.which("absent"), glob.glob("*.py")
    subprocess.run(["true"], env=os.environ.copy()), dict(os.environ), platform.platform(), zoneinfo.ZoneInfo("UTC")
    list(Path().glob("*.py")), glob.glob("vendor/*.csv"), socket.socket().connect_ex(("127.0.0.1", 1))
    subprocess.run("sort job.py | grep unrelated.txt > $TMPDIR/tmplines", shell=True, check=True)
    subprocess.run(["cat", os.path.expanduser("~/.labrc")], capture_output=True)
    subprocess.run([sys.executable, "-c", "import os, ssl; os.listdir(), os.listdir()"], check=True)
    return socket.gethostbyname("localhost"), mimetypes.guess_type("a.docx")[0]
"""
CACHING_LIBRARY = """
import os
os.getenv("LAB_SCALE"), os.path.exists("/etc/passwd"), os.path.exists(os.path.expanduser("~/.labrc"))
os.makedirs(os.path.expanduser("~/.cache/lib"), exist_ok=True)
open(os.path.expanduser("~/.cache/lib/fonts.json"), "w").close()
"""
SWALLOWED = """
import contextlib, glob, os, sqlite3, subprocess, urllib.request

def f():
    for url in ("http://data.invalid/", "http://127.0.0.1:PORT/"):
        with contextlib.suppress(OSError):
            urllib.request.urlopen(url)
    with contextlib.suppress(sqlite3.Error):
        sqlite3.connect("maps/geo.db").execute("select * from places")
    glob.glob("*.py"), os.path.exists("/etc/shells")
    subprocess.run("grep word *.txt | head -1", shell=True, capture_output=True)
"""
SETTINGS = """
import datetime, decimal, subprocess, swarm

def divide():
    return str(decimal.Decimal(1) / 3)

def set_precision():
    decimal.getcontext().prec = 5

def read_days():
    return datetime.datetime.fromtimestamp(1700000000).day, subprocess.getoutput("date -d @1700000000 +%d")

def use_job():
    global JOB
    JOB = globals().get("JOB") or subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    return JOB.poll()

if __name__ == "__main__":
    with swarm.Pool(1) as pool:
        print(pool.submit(read_days).result(), [pool.submit(use_job).result() for _ in range(2)])
        set_precision()
        print(pool.submit(divide).exception())
    with swarm.Pool(1, initializer=set_precision) as pool:
        print(pool.submit(divide).result())
"""
ARITHMETIC = """
import sys, zoneinfo
def f():
    return sys.version_info.minor, sum([0.1] * 10), zoneinfo.ZoneInfo("Europe/Berlin").key
"""


def run(lab, directory, source, *arguments, **variables):
    """Run a program, and return its output and the messages that follow the notice about its code."""
    write_files(directory, {"job.py": textwrap.dedent(source) + MAIN})
    done = lab.run_program(directory / "job.py", *arguments, **variables)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip(), done.stderr.partition("  version ")[2].partition("\n")[2]


def check_exports(lab, results):
    """Check the rows of the latest job, both as they are printed and as ``-o`` writes them to a pipe."""
    arguments = ["results", next(iter(lab.connect().jobs())).id]
    variables = os.environ | {"SWARM_URL": lab.root.url, "SWARM_KEY": lab.keys["alice"]}
    printed = preloaded.run("swarm", *arguments, env=variables)
    reader, writer = os.pipe()
    process = preloaded.Process("swarm", [*arguments, "-o", "/dev/stdout"], out=writer, err=2, env=variables)
    os.close(writer)
    with open(reader) as pipe:
        written = pipe.read()
    assert (printed.returncode, process.wait(TEST_TIMEOUT_S)) == (0, 0), printed.stderr
    for text in (printed.stdout, written):
        rows = map(json.loads, text.splitlines())
        assert sorted((row["call"], row["result"]) for row in rows) == list(enumerate(results))


def install(index, directory, name, source="", **options):
    index.add(name, "1.0", source, **options)
    write_files(directory / "site", list_files(name, "1.0", source, **options))


def test_the_error_names_what_only_one_machine_has(lab, tmp_path):
    project = tmp_path / "project"
    paths = ["settings.ini", "a.csv", "deep/b.tsv", "model.bin", "home/.lab.ini", "parts/777.txt", "plugin.py"]
    paths += ["addons/a.py", "home/job.lock", "home/.netrc"]
    write_files(project, dict.fromkeys([*paths, "logs/a", "pictures/a.png", "../above.txt", "bin/lab-tool"], ""))
    (project / "bin/lab-tool").chmod(0o755)
    _, warnings = run(lab, project, LOOKUPS, LAB_SCALE="2", APP_COLOUR="red", PATH=f"{project}/bin:/usr/bin")
    named = [line.strip() for line in warnings.splitlines() if line.startswith("  ")]
    others = ["pictures", f"{tmp_path}/above.txt", "lab-tool", "LAB_SCALE", "APP_COLOUR", "a.log", "logs", "x"]
    assert sorted(named) == sorted([*paths, *others, "/tmp/results/out.txt", "~/.lab/out.txt", "$TMPDIR/out.txt"])


def test_the_failures_of_compiled_code_commands_and_connections_are_gaps(lab, tmp_path):
    write_files(tmp_path, {"maps/geo.db": "", "a.txt": "word"})
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        output, error = run(lab, tmp_path, SWALLOWED.replace("PORT", str(port)))
    assert output == GAPS
    named = {line.strip() for line in error.splitlines() if line.startswith("  ")}
    assert named == {"data.invalid", f"localhost:{port}", "maps", "maps/geo.db", "/etc/shells", "a.txt"}


def test_a_call_has_the_time_zone_and_never_another_precision(lab, tmp_path):
    write_files(tmp_path, {"job.py": SETTINGS})
    done = lab.run_program(tmp_path / "job.py", TZ="Asia/Tokyo")
    assert done.stdout.splitlines() == [
        "(15, '15') [None, None]",
        "Set these at the top level of the module, or in Pool(initializer=...).",
        "Workers import your modules again, so job.divide() would see other values of:",
        "  decimal.prec",
        "0.33333",
    ], done.stderr


def test_a_missed_file_fails_every_call_until_it_is_sent_or_the_gap_is_accepted(lab, tmp_path):
    write_files(tmp_path, {"rates.json": "12"})
    source = """
        import functools, os
        @functools.cache
        def f(): return int(open("rates.json").read()) if os.path.exists("rates.json") else 10
    """
    output, error = run(lab, tmp_path, source, "together", "attach", "export")
    assert output == f"{GAPS}\n{GAPS}\n4"
    assert "3 calls lacked something that this machine has" in error
    assert error.startswith("Name the files in include=[...]")
    assert run(lab, tmp_path, source, tmp_path / "rates.json", "export") == ("[12, 12, 12]\n0", "")
    assert run(lab, tmp_path, source, "accept", "attach") == ("[10, 10, 10]\n[10, 10, 10]", "")


def test_a_detached_call_has_its_gap_in_any_directory(lab, tmp_path):
    source = """
        import os, swarm
        def f(): return os.path.exists("rates.json")
        if __name__ == "__main__":
            pool = swarm.Pool()
            pool.submit(f)
            job = pool.detach()
            os.chdir("other")
            print(type(swarm.Pool().attach(job)[0].exception()).__name__)
    """
    write_files(tmp_path, {"rates.json": "12", "other/empty": "", "job.py": textwrap.dedent(source)})
    done = lab.run_program(tmp_path / "job.py")
    assert done.stdout == "GapError\n", done.stderr


def test_harmless_lookups_are_no_gaps(lab, tmp_path):
    install(lab.index, tmp_path, "cachinglib", CACHING_LIBRARY)
    write_files(tmp_path, {"home/.labrc": "", "unrelated.txt": "", "vendor/lib/unused.py": ""})
    expected = [("127.0.0.1", mimetypes.guess_type("a.docx")[0])] * 3
    assert run(lab, tmp_path, HARMLESS, LAB_SCALE="2", LANG="de_DE.UTF-8") == (str(expected), "")


def test_calls_that_fail_for_a_package_are_repeated_with_it(lab, tmp_path):
    install(lab.index, tmp_path, "sheets", "def save():\n  import sheetwriter\n  return sheetwriter.VERSION")
    install(lab.index, tmp_path, "sheetwriter")
    source = "import sheets\ndef f(): return sheets.save()"
    results = str(["1.0"] * 3)
    output, warnings = run(lab, tmp_path, source, "together", "attach")
    assert (output, warnings) == (f"{results}\n{results}", "Repeating calls of job.f() with sheetwriter.\n")
    check_exports(lab, ["1.0"] * 3)
    assert run(lab, tmp_path, source) == (results, "")


def test_an_import_that_fails_for_metadata_is_repeated(lab, tmp_path):
    install(lab.index, tmp_path, "described")
    source = "from importlib.metadata import version\nVERSION = version('described')\ndef f(): return VERSION"
    assert run(lab, tmp_path, source)[0] == str(["1.0"] * 3)


def test_a_call_that_did_without_a_package_is_repeated_with_it(lab, tmp_path):
    plugin = {"theme-1.0.dist-info/entry_points.txt": "[lab.themes]\ndark = theme"}
    install(lab.index, tmp_path, "theme", extra_files=plugin)
    source = "from importlib.metadata import entry_points\ndef f(): return len(entry_points(group='lab.themes'))"
    assert run(lab, tmp_path, source, "together") == ("[1, 1, 1]", "Repeating calls of job.f() with theme.\n")
    check_exports(lab, [1, 1, 1])
    assert run(lab, tmp_path, source) == ("[1, 1, 1]", "")


EXPORTED_MEANWHILE = """
import os, subprocess, sys, swarm
from importlib.metadata import entry_points

def f(group):
    return len(entry_points(group=group)) if group else 0

if __name__ == "__main__":
    with swarm.Pool() as pool:
        pool.submit(f, "").result()
        command = [os.path.join(os.path.dirname(sys.executable), "swarm"), "results", pool.job, "-o", sys.argv[1]]
        export = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
        next(line for line in export.stderr if "1 completed" in line)
        pool.submit(f, "lab.icons").result()
    export.communicate()
    print(pool.job)
    sys.exit(export.returncode)
"""


def test_a_table_that_is_exported_meanwhile_has_only_the_repeated_result(lab, tmp_path):
    install(
        lab.index, tmp_path, "icons", extra_files={"icons-1.0.dist-info/entry_points.txt": "[lab.icons]\na = icons"}
    )
    write_files(tmp_path, {"job.py": EXPORTED_MEANWHILE})

    done = lab.run_program(tmp_path / "job.py", str(tmp_path / "rows.sqlite"))

    assert (done.returncode, "Repeating calls" in done.stderr) == (0, True), done.stderr
    with closing(sqlite3.connect(tmp_path / "rows.sqlite")) as database:
        assert database.execute("SELECT call, result FROM pages ORDER BY 1").fetchall() == [(0, 0), (1, 1)]
    path = f"/v1/jobs/{done.stdout.strip()}/report"
    findings = until(lambda: lab.root.api.call("GET", path).ok().get("findings"), "the root's report")
    assert [finding["code"] for finding in findings] == ["replaced"]
    assert write_archive(lab.connect(), done.stdout.strip(), lambda cid, block: None).rows == 2


def test_an_optional_package_that_workers_cannot_install_is_a_gap(lab, tmp_path):
    private = Index(tmp_path / "private")
    install(private, tmp_path, "inhouse")
    install(lab.index, tmp_path, "tolerant", "try:\n  import inhouse\nexcept ImportError:\n  pass")
    source = "import tolerant\ndef f(): return 1"
    output, warnings = run(lab, tmp_path, source, PIP_EXTRA_INDEX_URL=private.directory.as_uri())
    assert output == GAPS
    assert warnings.endswith("ran without packages that could not be added:\n  inhouse")
    assert run(lab, tmp_path, source, "accept", PIP_EXTRA_INDEX_URL=private.directory.as_uri())[0] == "[1, 1, 1]"


def test_optional_packages_are_not_blamed_for_a_required_one(lab, tmp_path):
    install(lab.index, tmp_path, "bystander")
    private = Index(tmp_path / "private")
    install(private, tmp_path, "unreachable", "try:\n  import bystander\nexcept ImportError:\n  pass")
    write_files(tmp_path, {"job.py": f"import unreachable\ndef f(): return 1{MAIN}"})
    done = lab.run_program(tmp_path / "job.py", PIP_EXTRA_INDEX_URL=private.directory.as_uri())
    assert "a list of 2 packages" in done.stderr
    assert "unreachable==1.0" in done.stderr
    assert "optional" not in done.stderr.replace(str(tmp_path), "")


def test_a_missing_command_brings_the_wheel_that_provides_it(lab, tmp_path):
    script = {"greeter-1.0.dist-info/entry_points.txt": "[console_scripts]\ngreet = greeter:main"}
    install(lab.index, tmp_path, "greeter", "def main(): print('hello', end='')", extra_files=script)
    with (tmp_path / "site/greeter-1.0.dist-info/RECORD").open("a") as record:
        record.write("../bin/greet,,\n")
    write_files(tmp_path, {"bin/greet": ""})
    (tmp_path / "bin/greet").chmod(0o755)
    source = "import subprocess\ndef f(): return subprocess.check_output(['greet'], text=True)"
    output, warnings = run(lab, tmp_path, source, PATH=f"{tmp_path}/bin:/usr/bin")
    assert output == str(["hello"] * 3)
    assert "worker lacks" not in warnings


def test_the_code_may_have_an_older_attrs_than_the_child_needs(lab):
    lock = lock_package("oldattrs", lab.index.add("oldattrs", "1.0", extra_files={"attr/__init__.py": "AGE = 21"}))
    assert result(run_bundle(lab.connect(), lock=lock, source="import attr\ndef f(): return attr.AGE")) == 21


@pytest.mark.other_python
@pytest.mark.parametrize("sandbox", ["on", "off"])
def test_a_call_runs_on_the_callers_version_of_python(lab, sandbox):
    prefix = Path(subprocess.check_output([PROJECT / "scripts/dev/other_python"], text=True).strip())
    for wheel in prefix.glob("wheels/*.whl"):
        lab.index.add_wheel(wheel)
    options = ("--accept-code-from", "carol", "--sandbox", sandbox)
    worker = lab.start_worker(f"modern-{sandbox}", *options, PATH=f"{prefix}/bin:/usr/bin:/bin")
    lock = lock_package("absent", "0" * 64)
    lock["packages"][0]["marker"] = f"python_version < '{OTHER_PYTHON}'"
    fields = {"labels": [f"python:{OTHER_PYTHON}"], "python": OTHER_PYTHON, "needs_python": True}
    assert result(run_bundle(lab.connect("carol"), lock=lock, source=ARITHMETIC, **fields)) == [
        int(OTHER_PYTHON.removeprefix("3.")),
        1.0,
        "Europe/Berlin",
    ]
    worker.process.stop()


def test_workers_that_meet_requires_python_come_first_while_there_are_any(lab, tmp_path, monkeypatch):
    source = f'# /// script\n# requires-python = "=={OWN_PYTHON}.*"\n# ///\ndef f(): return 1'
    write_files(tmp_path, {"particular.py": source})
    monkeypatch.syspath_prepend(tmp_path)
    function = importlib.import_module("particular").f
    options = ("--accept-code-from", "carol", "--label", "mixed")
    crowding = [f"--label=filler{number}" for number in range(MAX_LABELS - 2)]  # no room is left for its Pythons
    other = lab.start_worker("unlabelled", *options, *crowding)
    matching = lab.start_worker("matching", *options)
    client = lab.connect("carol")
    until(lambda: client.kind_support(CODE_KIND, labels=["mixed"]).workers == 2, "both workers")
    with swarm.Pool(client=client, labels=["mixed"]) as pool:
        first = pool.submit(function)
        assert result(first) == 1
        assert client.task(first.id).requires.labels == ("mixed", f"python:{OWN_PYTHON}")
        matching.process.stop()
        assert result(pool.submit(function)) == 1
    other.process.stop()


@pytest.mark.other_python
def test_a_worker_that_cannot_download_a_version_uses_its_own_and_stops_offering_that(lab):
    options = ("--accept-code-from", "carol", "--label", "offline", "--max-disk", "10MB")
    worker = lab.start_worker("offline", *options, UV_PYTHON_DOWNLOADS="automatic")
    client = lab.connect("carol")
    labels = ["offline", f"python:{OTHER_PYTHON}"]
    future = run_bundle(client, labels=["offline"], python=OTHER_PYTHON)
    assert client.result(client.task(future.id)).manifest.outcomes[0].environment.python == OWN_PYTHON
    until(lambda: not client.kind_support(CODE_KIND, labels=labels).workers, "the label to be withdrawn")
    worker.process.stop()
