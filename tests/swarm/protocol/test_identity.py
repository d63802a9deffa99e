"""Key files: creation, permissions, locking and atomic writes."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.errors import ConfigurationError, DirectoryLocked
from swarm.eth.abi import is_address
from swarm.protocol import identity as identity_module
from swarm.protocol.identity import open_identity
from swarm.protocol.signing import peer_id_from_seed
from swarm.system.files.atomic import write_private


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_keys_are_created_once_and_reloaded(tmp_path: Path) -> None:
    with open_identity(tmp_path / "alice") as first:
        pass
    with open_identity(tmp_path / "alice") as second:
        pass

    assert first == second
    assert is_address(first.address)
    assert first.peer_id == peer_id_from_seed(first.peer_seed)


def test_each_directory_has_its_own_identity(tmp_path: Path) -> None:
    with open_identity(tmp_path / "alice") as alice, open_identity(tmp_path / "bob") as bob:
        assert len({alice.address, alice.peer_id, alice.instance, bob.address, bob.peer_id, bob.instance}) == 6


def test_address_matches_the_key(tmp_path: Path) -> None:
    from eth_account import Account

    with open_identity(tmp_path / "alice") as alice:
        assert Account.from_key(alice.eth_key).address == alice.address


def test_files_are_private_and_so_is_the_directory(tmp_path: Path) -> None:
    (tmp_path / "alice").mkdir(mode=0o755)
    with open_identity(tmp_path / "alice") as alice:
        assert mode(alice.directory) == 0o700
        assert {mode(path) for path in alice.directory.iterdir()} == {0o600}


def test_repr_omits_secrets(tmp_path: Path) -> None:
    with open_identity(tmp_path / "alice") as alice:
        shown = repr(alice)

    assert alice.eth_key.hex() not in shown
    assert repr(alice.eth_key) not in shown
    assert repr(alice.peer_seed) not in shown


def test_a_directory_in_use_is_refused_and_names_the_holder(tmp_path: Path) -> None:
    with (
        open_identity(tmp_path / "alice"),
        pytest.raises(DirectoryLocked, match=str(os.getpid())),
        open_identity(tmp_path / "alice"),
    ):
        pass


def test_a_killed_process_leaves_no_lock_behind(tmp_path: Path) -> None:
    program = (
        "import os, sys, pathlib; from swarm.protocol.identity import lock_directory\n"
        "with lock_directory(pathlib.Path(sys.argv[1])): os.kill(os.getpid(), 9)"
    )
    result = subprocess.run([sys.executable, "-c", program, str(tmp_path / "alice")], check=False)
    assert result.returncode == -9

    with open_identity(tmp_path / "alice") as alice:
        assert alice.address


def test_unrelated_directory_is_rejected_and_unchanged(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("…")
    before = mode(tmp_path)

    with pytest.raises(ConfigurationError, match="is not empty"), open_identity(tmp_path):
        pass

    assert mode(tmp_path) == before
    assert [path.name for path in tmp_path.iterdir()] == ["thesis.txt"]


def test_a_directory_that_was_copied_without_its_lock_is_the_same_worker(tmp_path: Path) -> None:
    with open_identity(tmp_path / "alice") as alice:
        pass
    shutil.copytree(tmp_path / "alice", tmp_path / "copy", ignore=shutil.ignore_patterns("lock"))

    with open_identity(tmp_path / "copy") as copy:
        assert (copy.address, copy.peer_id, copy.instance) == (alice.address, alice.peer_id, alice.instance)


def test_a_key_that_others_can_read_is_refused(tmp_path: Path) -> None:
    with open_identity(tmp_path / "alice"):
        pass
    (tmp_path / "alice" / "eth.key").chmod(0o644)

    with pytest.raises(ConfigurationError, match="readable by others"), open_identity(tmp_path / "alice"):
        pass


@pytest.mark.parametrize("name", ["eth.key", "peer.key", "instance"])
@pytest.mark.parametrize("body", [b"", b"{}", b"00", b"\xff\xfe"])
def test_a_damaged_file_is_named_and_never_replaced(tmp_path: Path, name: str, body: bytes) -> None:
    with open_identity(tmp_path / "alice"):
        pass
    (tmp_path / "alice" / name).write_bytes(body)

    with pytest.raises(ConfigurationError, match=name), open_identity(tmp_path / "alice"):
        pass

    assert (tmp_path / "alice" / name).read_bytes() == body


def test_a_write_that_fails_keeps_the_old_content(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file"
    write_private(path, b"old")

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(identity_module.os, "fsync", full)
        with pytest.raises(OSError, match="No space left"):
            write_private(path, b"new")

    assert path.read_bytes() == b"old"
    assert list(tmp_path.iterdir()) == [path]
