"""Tests for the proof that a worker runs as the root's user on the root's machine."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarm.protocol.local_proof import SECRET_FILE, create_proof, is_valid_proof, list_secret_directories

DIGEST = b"d" * 32
URL = "http://127.0.0.1:8765"
NOBODY = 65534


def test_proof_is_valid_only_for_its_enrolment_url_and_secret(tmp_path: Path) -> None:
    places, elsewhere = [tmp_path / "here"], [tmp_path / "elsewhere"]
    proof = create_proof(DIGEST, URL, places)
    assert proof is not None
    assert create_proof(DIGEST, URL, elsewhere) not in (None, proof)

    assert is_valid_proof(proof, DIGEST, ["http://localhost:8765", f"{URL}/"], places)
    assert not is_valid_proof(proof, b"e" * 32, [URL], places)
    assert not is_valid_proof(proof, DIGEST, ["http://127.0.0.1:8766"], places)
    assert not is_valid_proof(proof, DIGEST, [URL], elsewhere)
    assert not is_valid_proof("local.é", DIGEST, [URL], places)


def test_workers_that_start_together_share_one_private_secret(tmp_path: Path) -> None:
    place = tmp_path / "place"
    with ThreadPoolExecutor(8) as pool:
        (proof,) = set(pool.map(lambda _: create_proof(DIGEST, URL, [place]), range(8)))

    (file,) = place.iterdir()
    assert [stat.S_IMODE(path.stat().st_mode) for path in (place, file)] == [0o700, 0o600]
    assert proof is not None
    assert file.read_bytes().hex() not in proof


def test_user_without_a_home_directory_uses_the_next_place(tmp_path: Path) -> None:
    places = [tmp_path / "missing" / "place", tmp_path / "fallback"]
    proof = create_proof(DIGEST, URL, places)

    assert proof is not None
    assert is_valid_proof(proof, DIGEST, [URL], places)
    assert not (tmp_path / "missing").exists()


def replace_with_link(path: Path) -> None:
    path.symlink_to(path.rename(path.with_name("moved")))


@pytest.mark.parametrize("name", [".", SECRET_FILE])
@pytest.mark.parametrize(
    "expose",
    [
        lambda path: path.chmod(0o750),
        pytest.param(lambda path: os.chown(path, NOBODY, -1), marks=pytest.mark.superuser),
        replace_with_link,
    ],
    ids=["mode", "owner", "link"],
)
def test_secret_that_another_user_could_know_is_not_used(
    tmp_path: Path, name: str, expose: Callable[[Path], None]
) -> None:
    places = [tmp_path / "place"]
    proof = create_proof(DIGEST, URL, places)
    assert proof is not None
    expose(places[0] / name)

    assert not is_valid_proof(proof, DIGEST, [URL], places)
    assert create_proof(DIGEST, URL, places) is None


def test_empty_secret_is_not_used(tmp_path: Path) -> None:
    places = [tmp_path / "place"]
    create_proof(DIGEST, URL, places)
    (places[0] / SECRET_FILE).write_bytes(b"")

    assert create_proof(DIGEST, URL, places) is None


def test_places_do_not_depend_on_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    places = list_secret_directories()
    for name in ("HOME", "TMPDIR", "USER", "LOGNAME", "XDG_RUNTIME_DIR", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, "/elsewhere")

    assert list_secret_directories() == places
