"""The download of Python for a host that lacks the program's version."""

import hashlib
import io
import json
import tarfile

import pytest

from harness.sites import open_site, reply
from swarm.apps.programs.hosts import archives
from swarm.apps.programs.hosts.shell import HostError
from swarm.system.downloads.files import locate_cache

PYTHON = archives.describe_python("3.11", archives.Platform("aarch64", 36))


def pack_python(program):
    files = {
        "python/bin/python3.11": program,
        "python/lib/python3.11/_sysconfigdata__linux.py": (
            b"# system configuration generated and used by the sysconfig module\nbuild_time_vars = {}\n"
        ),
    }
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o755
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


@pytest.fixture
def bodies(tmp_path, monkeypatch):
    """Serve the last of the returned bodies, except to urllib. uv knows the hash of the first."""
    bodies = [pack_python(b"genuine")]

    def respond(request):
        return reply(status=403) if "urllib" in request.headers["user-agent"] else reply(bodies[-1])

    with open_site({"/python.tar.gz": respond}) as site:
        entry = {"name": "cpython", "arch": {"family": "aarch64"}, "os": "linux", "libc": "gnu"}
        entry |= {"major": 3, "minor": 11, "patch": 1, "url": f"{site.url}/python.tar.gz"}
        entry["sha256"] = hashlib.sha256(bodies[0]).hexdigest()
        (tmp_path / "downloads.json").write_text(json.dumps({"only": entry}))
        monkeypatch.setenv("UV_PYTHON_DOWNLOADS_JSON_URL", str(tmp_path / "downloads.json"))
        monkeypatch.setenv("UV_PYTHON_PREFERENCE", "only-system")
        monkeypatch.setenv("UV_HTTP_RETRIES", "0")
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
        yield bodies


def read_interpreter():
    with tarfile.open(PYTHON.build()) as archive:
        return archive.extractfile("files/bin/python").read()


@pytest.mark.parametrize("body", [pack_python(b"other"), b"<h1>Sign in</h1>"], ids=["other archive", "sign-in page"])
def test_a_wrong_download_is_refused_and_not_kept(bodies, body):
    bodies.append(body)
    with pytest.raises(HostError, match=r"uv cannot download Python 3\.11"):
        PYTHON.build()

    bodies.pop()
    assert read_interpreter() == b"genuine"


@pytest.mark.usefixtures("bodies")
def test_an_unverified_download_of_an_earlier_release_is_not_sent():
    locate_cache().mkdir(parents=True)
    (locate_cache() / f"{PYTHON.name}.tar.gz").write_bytes(pack_python(b"other"))

    assert read_interpreter() == b"genuine"


def test_the_mirror_in_uv_toml_is_used(tmp_path, monkeypatch):
    (tmp_path / "uv.toml").write_text(f'offline = true\npython-install-mirror = "{tmp_path.as_uri()}/empty"\n')
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))

    with pytest.raises(HostError, match=r"/empty/\d+/cpython-3\.11"):
        PYTHON.build()
