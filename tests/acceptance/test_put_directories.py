"""The files of a directory that ``Pool.put`` sends, and the calls that miss the others."""

import importlib
import sys

import pytest

import swarm
from harness.code_swarm import is_stored
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from swarm.client import Client
from swarm.errors import ConfigurationError, GapError
from tests.acceptance.calls import result

FUNCTIONS = """
import configparser, glob, os, subprocess, swarm

@swarm.task
def evaluate(data, expression):
    return eval(expression, globals() | {"data": data})
"""
LIST = "sorted(str(path.relative_to(data)) for path in data.rglob('*') if path.is_file())"
LOOKUPS = (
    "(data / '.bash_history').exists()",
    "configparser.ConfigParser().read(data / 'v1/.tool/settings.ini')",
    "len(glob.glob(f'{data}/.*'))",
    "len(list(data.rglob('.tool')))",
    "subprocess.call('test -f .bash_history', shell=True, cwd=data)",
    "open(data.resolve() / '.bash_history').read()",
)


@pytest.fixture(scope="module")
def functions(tmp_path_factory):
    directory = tmp_path_factory.mktemp("functions")
    (directory / "directory_functions.py").write_text(FUNCTIONS)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(directory)
        yield importlib.import_module("directory_functions")
    del sys.modules["directory_functions"]


@pytest.fixture
def data(tmp_path):
    files = {"data/v1/a.csv": "", "data/.DS_Store": "", "data/.gitignore": "*", "private/diary.txt": "dear diary"}
    write_files(tmp_path, files | {"data/.bash_history": f"typed in {tmp_path}", "data/v1/.tool/settings.ini": ""})
    (tmp_path / "data/latest").symlink_to("v1")
    return tmp_path / "data"


@pytest.fixture(params=[pytest.param("sent", marks=pytest.mark.sandbox), pytest.param("tasks", marks=pytest.mark.slow)])
def client(request, functions):
    """The client of a swarm whose worker accepts code, or else has the function."""
    if request.param == "sent":
        yield request.getfixturevalue("lab").connect()
        return
    scene = request.getfixturevalue("scene")
    root = scene.root("--p2p", "off")
    scene.worker(root, "--p2p", "off", "--processes", "1", "--tasks", functions.__file__, name="alice")
    with Client(root.url, root.operator_key) as client:
        yield client


def test_a_link_that_leads_out_is_refused(lab, data):
    (data / "notes").symlink_to("../private")

    with swarm.Pool(client=lab.connect()) as pool, pytest.raises(ConfigurationError, match="data/notes: it links to"):
        pool.put(data)


def test_only_a_call_that_looks_for_a_hidden_file_has_a_gap(client, functions, data):
    with swarm.Pool(1, client=client) as pool:
        handle = pool.put(data)
        for lookup in LOOKUPS:
            error = pool.submit(functions.evaluate, handle, lookup).exception(TEST_TIMEOUT_S)
            assert isinstance(error, GapError), lookup
            assert "pool.put(path)" in str(error)
            assert "  data/" in str(error)
        harmless = [LIST, "(data / '.absent').exists()", "(data / 'absent').exists()", "(data / '.DS_Store').exists()"]
        values = pool.map(functions.evaluate, [handle] * 5, [*harmless, LOOKUPS[0]], chunksize=5)
        assert [next(values) for _ in harmless] == [["latest/a.csv", "v1/a.csv"], False, False, False]
        with pytest.raises(GapError):
            next(values)


def test_a_hidden_file_stays_even_if_gaps_are_accepted_and_can_be_put_by_itself(lab, functions, data):
    history = data / ".bash_history"
    with swarm.Pool(client=lab.connect(), accept_gaps=True) as pool:
        assert result(pool.submit(functions.evaluate, pool.put(data), LOOKUPS[0])) is False
        assert not is_stored(history.read_text(), lab.worker.data)
        assert result(pool.submit(functions.evaluate, pool.put(history), "data.read_text()")) == history.read_text()


def test_a_directory_with_very_many_hidden_files_has_the_same_gap(lab, functions, data):
    write_files(data, {f"._{number}.csv": "" for number in range(300)})
    with swarm.Pool(client=lab.connect()) as pool:
        handle = pool.put(data)
        assert result(pool.submit(functions.evaluate, handle, LIST)) == ["latest/a.csv", "v1/a.csv"]
        with pytest.raises(GapError, match=r"data/\._7\.csv"):
            result(pool.submit(functions.evaluate, handle, "(data / '._7.csv').exists()"))


def test_an_included_directory_has_the_gap_too(lab, data):
    source = """if True:
        import glob, swarm

        def count():
            return len(glob.glob("data/.bash*"))

        if __name__ == "__main__":
            with swarm.Pool(include=["data"]) as pool:
                print(pool.submit(count).result())
    """
    (data.parent / "main.py").write_text(source)

    done = lab.run_program(data.parent / "main.py")

    assert (done.stdout, "GapError" in done.stderr) == ("", True), done.stderr
