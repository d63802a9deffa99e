"""What a hub answers to a mock host, and the mirror that a real one builds from those answers."""

import concurrent.futures
import os
import pickle
import random
import tempfile
import time
from pathlib import Path

import msgspec
import pytest

from harness.package_index import write_files
from swarm.apps.functions.fetching import mirror
from swarm.apps.functions.fetching.catalogue import Catalogue
from swarm.apps.functions.fetching.predictions import predict_paths
from swarm.apps.functions.file_events import Operation
from swarm.apps.programs.files import offer
from swarm.apps.programs.files.versions import is_unchanged
from swarm.apps.programs.hosts.file_server import FileServer
from swarm.content.file_uses import Use, build_key
from swarm.content.layout import Layout
from swarm.content.offered_files import Answer, Need, Query, select_versions
from swarm.ipfs.cid import is_raw, links

PASSWORD = "k3Jx9QmZ7vTb2LwP5nRd"
KEY = "-----BEGIN OPENSSH PRIVATE KEY-----\n" + "b3BlbnNzaC1rZXktdjEAAAAABG5vbmUAAAAEbm9uZQ" * 3
PRIVATE = {
    ".ssh/id_ed25519": KEY,
    ".ssh/config": "private",
    ".cache/huggingface/token": "private",
    ".cache/browser/history": "private",
    "Library/cookies": "private",
    "state/task-swarm/journal": "private",
    "work/.env": "private",
    "work/.git/config": "private",
    "work/.notes": "private",
    "work/server.pem": KEY,
    "work/copied.txt": KEY,
    "work/large.bin": "\0" * 3_000_000 + KEY,
    "work/settings.txt": f"login {PASSWORD}",
    "work/secrets.toml": "private",
    "work/venv/pyvenv.cfg": "private",
    "work/root/swarm.key": "private",
    "work/root/ledger": "private",
}


@pytest.fixture
def home(tmp_path, monkeypatch):
    home = tmp_path / "home"
    (home / "work").mkdir(parents=True)
    monkeypatch.chdir(home / "work")
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("XDG_STATE_HOME", str(home / "state"))
    monkeypatch.setattr("sys.argv", ["program.py"])
    for name in ("HF_HOME", "XDG_CACHE_HOME"):
        monkeypatch.delenv(name, raising=False)
    return home


def open_server(say=lambda _: None):
    server = FileServer(say)
    server.set_offer(msgspec.structs.asdict(offer.build_offer(os.getcwd())), {PASSWORD.encode().hex(): "a password"})
    return server


class Host:
    """A mirror whose requests go straight to a server."""

    def __init__(self, home):
        self.prefix = str(home.parent / "host")
        self.work = Path(f"{self.prefix}{home}/work")
        self.work.mkdir(parents=True)
        self.requests = []
        self.before_request = lambda: None
        self.open_files = []
        self.server = open_server()
        self.call = 0
        self.catalogue = Catalogue(self.ask, lambda: self.call)
        self.mirror = mirror.Mirror(
            self.catalogue, self.prefix, lambda path: f"{self.prefix}/" in path, lambda: self.open_files
        )

    def ask(self, request):
        self.requests.append(request)
        self.before_request()
        if isinstance(request, Query):
            return self.server.answer(request), []
        cid = request.node.content.cid
        leaves = [cid] if is_raw(cid) else [link.cid for link in links(cid, self.server.read_block(cid, cid))]
        blocks = [self.server.read_block(cid, leaf) for leaf in leaves]
        if None in blocks:
            return Answer(error="it changed"), []
        with tempfile.TemporaryFile() as file:
            file.writelines(blocks)
            file.seek(0)
            return Answer(), [os.dup(file.fileno())]

    def begin_task(self, *arguments):
        self.mirror.begin_task(time.monotonic_ns(), list(map(pickle.dumps, arguments)))

    def read(self, name):
        self.mirror.prepare(f"{self.work}/{name}", Operation.READ)
        return (self.work / name).read_bytes()


def test_a_host_gets_nothing_private_by_any_path(home, monkeypatch):
    write_files(home, PRIVATE)
    os.symlink(home / ".ssh", "keys")
    os.symlink("../.ssh/config", "innocent.txt")
    os.mkfifo("pipe")
    monkeypatch.setenv("TORCH_HOME", ".")
    monkeypatch.setattr("sys.argv", ["program.py", "../.ssh", "--notes=.notes", "server.pem", "../.cache/browser"])
    names = [*PRIVATE, ".ssh", "work/.git", "work/keys", "work/keys/config", "work/innocent.txt", "work/pipe"]
    paths = [f"{home}/{name}" for name in (*names, "work/../.ssh/config", "work//.notes", "work/.notes/")]
    paths += ["/proc/self/status", f"/proc/self/root{home}/work/.notes", "/etc/hostname", "/dev/zero", ".notes", "/"]
    server = open_server()

    for need in Need:
        wanted = dict.fromkeys(map(os.fsencode, paths), need)
        for answer in (server.answer(Query(wanted)), server.answer(Query({}, wanted))):
            sent = [path for path, node in answer.nodes.items() if node.content or node.members or node.names]
            assert answer.nodes
            assert not sent


def test_a_host_gets_models_and_other_directories_and_the_user_is_told(home):
    model = ".cache/huggingface/hub/model/"
    files = {"work/a.txt": "a", "survey/b.txt": "b", "survey/c.txt": "c", f"{model}.no_exist/d": "d", f"{model}e": "e"}
    write_files(home, files)
    notices = []

    answer = open_server(notices.append).answer(Query({bytes(home / name): Need.CONTENT for name in files}))

    assert [node.data.decode() for node in answer.nodes.values()] == list(files.values())
    assert [notice.rpartition("/")[2] for notice in notices] == ["survey", "huggingface"]


def test_only_the_programs_own_directories_are_writable(home, monkeypatch):
    write_files(home, {"survey/a": "", "named/a": "", ".hidden/a": ""})
    monkeypatch.setattr("sys.argv", ["program.py", "--out=../named", "../.hidden", "../new/year=2024"])
    started_ns = time.time_ns()
    monkeypatch.setattr(offer, "read_start_time_ns", lambda: started_ns)
    time.sleep(0.03)  # the clock for files lags
    (home / "frames").mkdir()
    writable = ["work/new/a", "named/b", "new", "new/year=2024/a", "frames/new/a"]
    names = [*writable, "survey/a", "survey/new/a", ".hidden/a", "a"]

    layout = offer.cover_changes(Layout(directory=os.getcwd(), home=str(home)), [f"{home}/{name}" for name in names])

    assert [name for name in names if not layout.is_read_only(f"{home}/{name}")] == writable


@pytest.mark.parametrize(("name", "is_offered"), [("scratch", True), (".cache/tmp", False)])
def test_a_hidden_temporary_directory_is_not_offered(home, monkeypatch, name, is_offered):
    monkeypatch.setattr("tempfile.tempdir", str(home / name))

    assert offer.build_offer(os.getcwd()).has_temporary_directory() == is_offered


def test_a_listing_and_a_status_fetch_no_content(home):
    Path("table").write_bytes(b"x" * 100_000)
    host = Host(home)

    host.mirror.prepare(str(host.work), Operation.LIST)
    host.mirror.prepare(f"{host.work}/table", Operation.TEST, is_command=True)

    assert os.listdir(host.work) == ["table"]
    for field in ("st_size", "st_mode", "st_mtime_ns", "st_blocks"):
        assert getattr(os.stat(host.work / "table"), field) == getattr(os.stat("table"), field)
    assert all(Need.CONTENT not in request.needed.values() for request in host.requests)


def test_one_request_brings_the_small_files_of_a_whole_task(home):
    write_files(home / "work", {f"data/{number:03}.txt": str(number) for number in range(100)})
    host = Host(home)
    host.begin_task(*range(7, 50))

    values = [int(host.read(f"data/{number:03}.txt")) for number in range(7, 50)]
    host.mirror.prepare(f"{host.work}/data/007.txt.aux", Operation.TEST)

    assert values == list(range(7, 50))
    assert len(host.requests) == 1


def read_first_of(home, count):
    """Return a host whose task reads a large file in each call, once it has downloaded ahead of the first."""
    files = {f"{number}.bin": str(number) * 100_000 for number in range(count)}
    write_files(home / "work", files | {"2.bin": "\0" * 100_000 + KEY})
    host = Host(home)
    host.begin_task(*range(count))
    assert host.read("0.bin") == b"0" * 100_000
    concurrent.futures.wait(host.catalogue._ahead.values())
    return host


def test_the_next_calls_large_files_are_downloaded_while_a_call_runs(home):
    host = read_first_of(home, 6)
    downloaded = {request.node.inode for request in host.requests if not isinstance(request, Query)}
    host.requests.clear()
    host.call = 1

    assert downloaded == {os.stat(f"{number}.bin").st_ino for number in (0, 1, 3)}
    assert host.read("1.bin") == b"1" * 100_000
    assert not any(os.fsencode(home / "work/1.bin") in getattr(request, "needed", ()) for request in host.requests)
    with pytest.raises(mirror.Withheld):
        host.read("2.bin")


def test_a_host_stops_downloading_ahead_if_calls_skip_their_files(home):
    host = read_first_of(home, 40)

    for host.call in range(4, 40, 4):
        assert host.read(f"{host.call}.bin") == str(host.call).encode() * 100_000
        concurrent.futures.wait(host.catalogue._ahead.values())

    downloaded = {request.node.inode for request in host.requests if not isinstance(request, Query)}
    assert downloaded == {os.stat(f"{number}.bin").st_ino for number in (1, 3, *range(0, 40, 4))}


def test_a_later_task_does_not_get_the_version_that_was_downloaded_ahead(home):
    host = read_first_of(home, 4)
    Path("1.bin").write_bytes(b"x" * 100_000)

    host.begin_task(1)

    assert host.read("1.bin") == b"x" * 100_000


@pytest.mark.parametrize(
    ("path", "first", "second", "expected"),
    [
        ("/w/1/1.csv", 1, 12, "/w/1/12.csv"),
        ("/w/a_b.png", "a_b.png", "c.png", "/w/c.png"),
        ("/w/masks/a.npy", "in/a.png", "in/b.png", "/w/masks/b.npy"),
        ("/w/x/a.png", Path("x/a.png"), Path("y/b.png"), "/w/y/b.png"),
    ],
)
def test_paths_are_predicted_from_arguments(path, first, second, expected):
    assert list(predict_paths(path, pickle.dumps(first), [pickle.dumps(second)])) == [expected]


def test_a_project_among_applications_settings_does_not_expose_them(home, monkeypatch):
    write_files(home, {"Library/Cloud/project/a": "a", "Library/cookies": "private"})
    monkeypatch.chdir(home / "Library/Cloud/project")

    answer = open_server().answer(Query({bytes(path): Need.CONTENT for path in home.glob("Library/**/*")}))

    assert [node.data for node in answer.nodes.values() if node.data] == [b"a"]


def test_a_dotenv_file_is_missing_for_a_search_but_cannot_be_left_out_of_an_archive(home):
    Path(".env").write_text("private")
    host = Host(home)

    host.mirror.list_modules(str(host.work))
    with pytest.raises(FileNotFoundError):
        host.read(".env")
    host.mirror.prepare(str(host.work), Operation.LIST)

    assert os.listdir(host.work) == [".env"]
    with pytest.raises(mirror.Withheld):
        host.read(".env")


def test_a_task_depends_on_the_version_that_its_process_may_have_cached(home):
    Path("config").write_text("1")
    host = Host(home)
    keys = [build_key(Use.READ, bytes(home / "work/config"))]
    host.read("config")
    Path("config").write_text("2")

    host.begin_task()
    host.mirror.prepare(f"{host.work}/config", Operation.TEST)

    assert is_unchanged(*select_versions(host.mirror.end_call(keys), keys)[0])
    assert not is_unchanged(*select_versions(host.mirror.describe(keys), keys)[0])


def test_an_eviction_leaves_the_content_of_a_scratch_link(home, monkeypatch):
    monkeypatch.setattr(mirror, "_MAX_UNUSED_BYTES", 0)
    write_files(home / "work", {"a": "first", "b": "second"})
    host = Host(home)
    host.read("a")
    os.link(host.work / "a", home / "scratch")

    host.mirror.end_call()
    host.read("b")
    host.mirror.end_call()

    assert not (host.work / "a").stat().st_blocks
    assert (home / "scratch").read_text() == "first"


def test_an_open_file_shows_the_programs_later_writes(home):
    Path("weights").write_text("old")
    host = Host(home)
    host.read("weights")
    host.open_files.append(f"{host.work}/weights")

    with open(host.work / "weights") as file:
        Path("weights").write_text("new")
        host.begin_task()

        assert file.read() == "new"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_after_edits_lost_connections_and_evictions_a_read_is_right_or_fails(home, monkeypatch, seed):
    monkeypatch.setattr(mirror, "_MAX_UNUSED_BYTES", 100_000)
    generator = random.Random(seed)
    host = Host(home)
    versions = {}

    def edit(name):
        Path(name).write_bytes(generator.randbytes(generator.choice([10, 70_000, 1_100_000])))
        versions.setdefault(name, []).append(Path(name).read_bytes())

    def disturb():
        if generator.random() < 0.2:
            edit(generator.choice("abc"))
        if generator.random() < 0.2:
            raise ConnectionResetError

    for name in "abc":
        edit(name)
    host.before_request = disturb
    failures = 0
    for _ in range(30):
        versions = {name: contents[-1:] for name, contents in versions.items()}
        host.begin_task()
        for name in generator.choices("abc", k=3):
            try:
                assert host.read(name) in versions[name]
            except OSError:
                failures += 1
            host.mirror.end_call()

    assert 0 < failures < 60
    assert sum(path.stat().st_blocks for path in host.work.iterdir()) * 512 < 2_400_000
