"""What is sent of the shared files, and when."""

import os
import random
import subprocess

import pytest

from harness.package_index import write_files
from swarm.apps.functions.privacy.listing import Listing
from swarm.apps.programs.files.rules import build_layout, check_paths
from swarm.apps.programs.files.snapshot import Snapshot
from swarm.apps.programs.files.tracking import Tracker
from swarm.errors import ConfigurationError

KEY = "-----BEGIN PRIVATE KEY-----\nSECRET"


class Root:
    def __init__(self):
        self.blocks = {}

    def _reuse_blocks(self, _job, _root, sizes):
        return [cid for cid in sizes if cid not in self.blocks]

    def _upload_blocks(self, _job, _root, blocks):
        self.blocks.update(blocks)
        self.received += b"".join(data for _, data in blocks)

    def share(self, path, *others):
        self.received = b""
        layout = build_layout(check_paths([path, *others]))
        listing = Listing(layout, layout.shared)
        snapshot = Snapshot(layout.shared, listing.stamps, lambda *_: None)
        withheld = [*listing.withheld, *snapshot.withheld]
        self.withheld = {os.path.relpath(one, path) for one in withheld}
        snapshot.upload(self, "job", lambda *_: None)
        return self.received


@pytest.fixture
def data(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


def test_private_files_stay_and_are_named(data):
    private = [".env", "prod.env", ".git/config", "id_rsa", "secrets.toml", "env/pyvenv.cfg", "../outside"]
    write_files(data, dict.fromkeys(private, "SECRET"))
    write_files(data, {"notes.txt": KEY, ".gitignore": "*.csv", "a.csv": "ROWS", "z/.zarray": "SHAPE"})
    for name, target in {"out": "../outside", "alias": ".env", "loop": ".", "copy.csv": "a.csv"}.items():
        (data / name).symlink_to(target)
    root = Root()
    sent = root.share(data)
    assert (sent.count(b"SECRET"), sent.count(b"ROWS"), sent.count(b"SHAPE")) == (0, 2, 1)
    assert root.withheld == {
        ".env",
        "prod.env",
        ".git",
        "id_rsa",
        "secrets.toml",
        "env",
        "notes.txt",
        "out",
        "alias",
        ".gitignore",
        "loop",
    }


def test_keys_logins_and_files_with_a_secret_stay(data, monkeypatch):
    key = "srq_" + "SECRET" * 7 + "1"
    own = {"swarm/profile.json": f'{{"key": "{key}"}}', "root/swarm.key": "", "root/wallet.json": "SECRET"}
    own["large.log"] = " " * 2_000_000 + key
    logins = {"hub/token": "x", "me_accessKeys.csv": "x", "rclone.conf": "x"}
    write_files(data, own | logins | {"run.ipynb": "out: planted-token-7", "rows.csv": "timestamp,1"})
    root = Root()
    assert b"SECRET" not in root.share(data)
    assert root.withheld == {"swarm/profile.json", "root", "large.log", *logins}
    monkeypatch.setenv("API_TOKEN", "planted-token-7")
    monkeypatch.setenv("SORT_KEY", "timestamp")
    assert b"planted" not in Root().share(data)
    root.share(data)
    assert root.withheld == {"swarm/profile.json", "root", "large.log", "run.ipynb", *logins}


def test_a_file_that_is_named_by_itself_is_sent(data):
    write_files(data, {"water.key": "WATER", "token.json": "WORDS", "other.key": "SECRET", ".Renviron": ""})
    root = Root()
    sent = root.share(data, data / "water.key", data / "token.json", data / ".Renviron")
    assert (sent.count(b"WATER"), sent.count(b"WORDS"), sent.count(b"SECRET")) == (1, 1, 0)
    assert root.withheld == {"other.key"}


@pytest.mark.slow
def test_a_later_run_sends_only_what_has_changed(data):
    rng = random.Random(1)
    for number in range(400):
        (data / f"{number}.bin").write_bytes(rng.randbytes(20_000))
    (data / "large.bin").write_bytes(rng.randbytes(3_000_000))
    root = Root()
    assert len(root.share(data)) > 11_000_000
    assert len(root.share(data)) < 30_000
    (data / "7.bin").write_bytes(b"CHANGED")
    (data / "large.bin").rename(data / "renamed.bin")
    assert b"CHANGED" in root.share(data)
    assert len(root.received) < 600_000
    assert len(Root().share(data)) > 10_900_000


def test_too_much_data_is_refused_before_any_upload(data):
    with open(data / "sparse", "wb") as file:
        file.truncate(9 * 10**9)
    root = Root()
    with pytest.raises(ConfigurationError, match="the limit is 8"):
        root.share(data)
    assert root.blocks == {}


@pytest.mark.parametrize("path", ["/", "/proc/x", "data/*.csv", "data,results", "", ".env", "~/.ssh"])
def test_a_mistaken_path_is_refused(path):
    with pytest.raises(ConfigurationError, match="--files"):
        check_paths([path])


def test_writes_within_a_map_are_found(data):
    tracker = Tracker(build_layout([str(data)]))
    with subprocess.Popen(["sh", "-c", "read x; touch named unnamed"], cwd=data, stdin=subprocess.PIPE) as outsider:
        tracker.find_changes(1, ())
        write_files(data, {"new/own": "", ".hidden/own": ""})
        outsider.communicate(b"\n")
    changed = tracker.find_changes(1, [{"file": data / "named"}])
    assert changed == {f"{data}/new", f"{data}/new/own", f"{data}/named"}
    assert tracker.find_changes(2, ()) == {f"{data}/unnamed"}
