"""The files of a directory that ``Pool.put`` sends, and the calls that miss the others."""

import importlib
import sys

import pytest

import swarm
from harness.code_swarm import is_stored
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene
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


@pytest.fixture(scope="module")
def tasks_client(functions, tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("tasks")) as scene:
        root = scene.root("--p2p", "off")
        scene.worker(root, "--p2p", "off", "--processes", "1", "--tasks", functions.__file__, name="alice")
        with Client(root.url, root.operator_key) as client:
            yield client


@pytest.fixture(params=[pytest.param("sent", marks=pytest.mark.sandbox), pytest.param("tasks", marks=pytest.mark.slow)])
def client(request):
    """The client of a swarm whose worker accepts code, or else has the function."""
    if request.param == "sent":
        return request.getfixturevalue("lab").connect()
    return request.getfixturevalue("tasks_client")


def test_a_link_that_leads_out_is_refused(lab, data):
    (data / "notes").symlink_to("../private")

    with swarm.Pool(client=lab.connect()) as pool, pytest.raises(ConfigurationError, match="data/notes: it links to"):
        pool.put(data)
    with pytest.raises(ConfigurationError, match="data/notes links to"):
        lab.connect().upload_input(pool.job, data)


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


def test_a_subprocess_has_the_gap_if_it_gets_a_directory_that_lacks_hidden_files(client, functions, data):
    write_files(data, dict.fromkeys(("v1 copy/a.csv", "v2/b.csv", "v2/.gitkeep", "v2/.DS_Store", "v2/.cache/x"), ""))
    gaps = {
        "subprocess.run(['ls', data / 'absent', data], check=True)": "data/",
        "subprocess.call(['tar', '-cf', '/dev/null', '-C', data.parent, data.name])": "data/",
        "subprocess.call(['ls'], cwd=data / 'latest')": "data/latest/",
        "os.system(f'grep -r x \"{data}\"/v1/')": "data/v1/",
        "os.system(f'grep -r x {data}/v?')": "data/v1/",
        "[os.chdir(data), os.system('ls')]": "data/",
    }
    harmless = (
        "subprocess.call(['cat', data / 'v1/a.csv', data / 'v1 copy/a.csv'])",
        "os.system(f'cat \"{data}\"/v1/a.csv {data}/v1/*.csv')",
        "subprocess.call(['ls', '-d', '/', data / 'v2'], cwd=data / 'v2')",
    )
    with swarm.Pool(1, client=client) as pool:
        handle = pool.put(data)
        for command in harmless:
            assert result(pool.submit(functions.evaluate, handle, command)) == 0
        for command, directory in gaps.items():
            error = pool.submit(functions.evaluate, handle, command).exception(TEST_TIMEOUT_S)
            assert isinstance(error, GapError), command
            assert "gave a subprocess a directory" in str(error)
            assert directory in str(error).split()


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


@pytest.mark.parametrize(("name", "has_gap"), [(".gitkeep", False), (".done", True)])
def test_very_many_hidden_files_are_a_subprocesss_gap_only_if_it_may_miss_them(lab, functions, tmp_path, name, has_gap):
    write_files(tmp_path / "runs", {f"{number}/{name}": "" for number in range(300)} | {"a.csv": ""})
    with swarm.Pool(client=lab.connect()) as pool:
        handle = pool.put(tmp_path / "runs")
        assert result(pool.submit(functions.evaluate, handle, "subprocess.call(['cat', data / 'a.csv'])")) == 0
        error = pool.submit(functions.evaluate, handle, "subprocess.call(['ls', data])").exception(TEST_TIMEOUT_S)
        assert isinstance(error, GapError) if has_gap else error is None


def test_the_traceback_of_a_refused_directory_has_the_remedies(lab, data):
    (data / "notes").symlink_to("../private")
    (data / "id_rsa").touch()
    (data.parent / "main.py").write_text("import swarm\nwith swarm.Pool() as pool:\n    pool.put('data')")

    error = lab.run_program(data.parent / "main.py").stderr

    assert ("cp -rL" in error, "pool.put(FILE)" in error) == (True, True), error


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
