"""What hosts get from the hub, and what they keep."""

import base64
import errno
import hashlib
import http.server
import importlib.metadata
import os
import subprocess
import sys
import threading

import pytest

from swarm.apps.functions.distributions import normalize_name
from swarm.apps.programs.hosts import archives
from swarm.apps.programs.hosts.workspace import open_workspace
from swarm.content.environment import OWN_PYTHON
from swarm.system.downloads.errors import DownloadError
from swarm.system.downloads.files import download, ensure_cached

#: These packages are optional, and are imported only because this environment has them.
OPTIONAL = {"brotli", "chardet", "greenlet", "setuptools", "task-swarm", "websockets"}
HOST = archives.Platform("x86_64", 36)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "has_peer"),
    [
        ("swarm.apps.functions.worker.executor", False),
        ("swarm.peer.node", True),
    ],
    ids=["worker", "peer"],
)
def test_the_lists_of_packages_have_all_that_is_imported(module, has_peer):
    listed = archives.list_worker_packages(OWN_PYTHON, HOST)
    if has_peer:
        listed += archives.list_peer_packages(OWN_PYTHON, HOST)
    modules = ("httpx", "structlog", "swarm.worker.start", "swarm.ipfs.kubo", module)
    modules += ("swarm.apps.functions.worker.application",)
    program = f"import sys, swarm.system.process.fast_import as f; f.import_lean(*{modules}); print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    providers = importlib.metadata.packages_distributions()

    needed = {normalize_name(name) for module in imported.split() for name in providers.get(module, ())}

    assert needed - OPTIONAL - set(listed) == set()


def test_a_new_dependency_of_a_later_version_is_sent_too(tmp_path, monkeypatch):
    added = "added>=1; python_version == '3.12' and platform_machine == 'aarch64'"
    host = archives.Platform("aarch64", 36)
    earlier = archives.list_worker_packages("3.12", host)
    for name, required in {"click-99": [added, "other; extra == 'test'", "zeroconf"], "added-1": ["inner"]}.items():
        (tmp_path / f"{name}.dist-info").mkdir()
        (tmp_path / f"{name}.dist-info/METADATA").write_text("".join(f"Requires-Dist: {one}\n" for one in required))
    monkeypatch.syspath_prepend(tmp_path)

    assert set(archives.list_worker_packages("3.12", host)) - set(earlier) == {"added", "inner"}
    assert "added" not in archives.list_worker_packages("3.13", host)


def test_a_wheel_fits_only_a_host_with_its_processor_and_c_library():
    def fits(tag, platform):
        return tag in map(str, platform.list_tags("3.12"))

    old = archives.Platform("x86_64", 17)
    assert fits("cp312-cp312-manylinux2014_x86_64", old)
    assert fits("cp39-abi3-manylinux_2_17_x86_64", old)
    assert fits("py3-none-any", archives.Platform("aarch64", None))
    assert not fits("cp312-cp312-manylinux_2_28_x86_64", old)
    assert not fits("cp311-cp311-manylinux2014_x86_64", old)
    assert not fits("cp312-cp312-manylinux2014_x86_64", archives.Platform("aarch64", 36))
    assert not fits("cp312-cp312-linux_x86_64", old)  # it was built here


def test_a_download_uses_the_login_of_its_own_index_and_checks_the_hash(tmp_path, monkeypatch):
    logins = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            logins.append(self.headers["Authorization"])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"wheel")

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        url = f"http://127.0.0.1:{server.server_port}/a.whl"
        try:
            monkeypatch.setenv("UV_INDEX", "http://me:other@127.0.0.1:1/simple")
            with pytest.raises(DownloadError, match="another hash"):
                download(url, "0" * 64, tmp_path / "a")
            monkeypatch.setenv("UV_INDEX", f"http://me:p%40ss@127.0.0.1:{server.server_port}/simple")
            download(url, hashlib.sha256(b"wheel").hexdigest(), tmp_path / "a")
        finally:
            server.shutdown()

    assert logins == [None, "Basic " + base64.b64encode(b"me:p@ss").decode()]
    assert (tmp_path / "a").read_bytes() == b"wheel"


@pytest.mark.parametrize(
    ("kept", "responses", "offsets"),
    [
        pytest.param(b"", ["cut"] * 6 + ["range"], [0, 1, 2, 3, 4, 5, 6], id="cut off often"),
        pytest.param(b"", ["closed", 503, "range"], [0, 0, 0], id="busy index"),
        pytest.param(b"0123", ["range"], [4], id="earlier run"),
        pytest.param(b"0123", ["whole"], [4], id="no ranges"),
        pytest.param(b"oops", ["range", "range"], [4, 0], id="damaged part"),
        pytest.param(b"0123456789", [416], [10], id="complete part"),
    ],
)
def test_a_download_is_retried_from_where_it_stopped(tmp_path, kept, responses, offsets):
    data = b"0123456789"
    requested = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            response = responses[len(requested)]
            requested.append(int(self.headers.get("Range", "0").removeprefix("bytes=").rstrip("-")))
            if isinstance(response, int):
                self.send_error(response)
            elif response != "closed":
                body = data if response == "whole" else data[requested[-1] :]
                self.send_response(200 if body == data else 206)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body[:1] if response == "cut" else body)

    (tmp_path / "a.part").write_bytes(kept)
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            download(f"http://127.0.0.1:{server.server_port}/a.whl", hashlib.sha256(data).hexdigest(), tmp_path / "a")
        finally:
            server.shutdown()

    assert requested == offsets
    assert (tmp_path / "a").read_bytes() == data


def test_a_workspace_keeps_only_its_cache_and_that_expires(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with open_workspace() as first, open_workspace() as second:
        assert first != second
        (first / "worker/inputs").mkdir(parents=True)
        (first / "worker/inputs/data").touch()
        (first / "worker/eth.key").touch()
    os.utime(second, (0, 0))

    with open_workspace() as again:
        assert sorted(path.name for path in again.rglob("*")) == ["data", "held", "inputs", "worker"]

    assert not second.exists()


def test_a_workspace_does_not_expire_while_it_is_in_use(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with open_workspace() as first:
        os.utime(first, (0, 0))
        with open_workspace():
            assert first.exists()


def test_a_download_goes_to_a_local_disk_if_the_quota_is_used_up(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "home"))

    def write(path):
        if path.is_relative_to(tmp_path / "home"):
            raise OSError(errno.EDQUOT, "Disk quota exceeded")
        path.write_text("wheel")

    assert ensure_cached("name", write).read_text() == "wheel"


def test_a_directory_that_others_can_enter_is_not_used(tmp_path, monkeypatch):
    (tmp_path / f"task-swarm-workers-{os.getuid()}").mkdir(mode=0o755)
    monkeypatch.setenv("TMPDIR", str(tmp_path))

    with open_workspace() as workspace:
        assert not workspace.is_relative_to(tmp_path)


@pytest.mark.slow
def test_the_import_of_the_root_changes_no_variable_that_hosts_could_inherit():
    program = """import sys, rendezvous.apps.programs.private
sys.addaudithook(lambda event, arguments: event == "os.putenv" and print(arguments[0]))
rendezvous.apps.programs.private._import_root()"""
    assert subprocess.check_output([sys.executable, "-c", program]) == b""
