"""The part of a directory that is sent as an input."""

from pathlib import Path

import pytest

from harness.package_index import write_files
from swarm.apps.functions.privacy.directories import SentDirectory
from swarm.errors import ConfigurationError


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_files(tmp_path, {"data/v1/a.csv": "", "data/v2/b.csv": "", "private/diary.txt": ""})


def list_files(directory):
    return sorted(name for name in directory.members if (directory.path / name).is_file())


def test_an_ordinary_directory_loses_nothing_that_is_missed(tmp_path):
    write_files(tmp_path, dict.fromkeys(("data/.DS_Store", "data/.cache/x", "data/__pycache__/x", "data/.zarray"), ""))
    Path("data/latest").symlink_to("v2")
    Path("data/v2/old").symlink_to("../v1")
    Path("alias").symlink_to("data")

    directory = SentDirectory(Path("alias"))

    directory.check_visible("link", "file")
    assert directory.list_hidden() == []
    assert list_files(directory) == [
        ".zarray",
        "latest/b.csv",
        "latest/old/a.csv",
        "v1/a.csv",
        "v2/b.csv",
        "v2/old/a.csv",
    ]


def test_visible_files_that_would_stay_are_refused_and_hidden_ones_are_left_out(tmp_path):
    names = ("env/pyvenv.cfg", "env/cacert.pem", ".env", ".kube/config", "id_rsa")
    write_files(tmp_path / "data", dict.fromkeys(names, "") | {"config.yaml": "password: Xk29fjQp7Lq\n"})
    Path("data/notes").symlink_to("../private")
    Path("data/v1/loop").symlink_to("..")

    directory = SentDirectory(Path("data"))

    assert (list_files(directory), directory.list_hidden()) == (["v1/a.csv", "v2/b.csv"], [".env", ".kube"])
    with pytest.raises(ConfigurationError) as error:
        directory.check_visible("link", "file")
    listed = [line.partition(":")[0].strip() for line in str(error.value).splitlines()[1:]]
    assert listed == ["data/config.yaml", "data/env", "data/id_rsa", "data/notes", "data/v1/loop"]
    assert error.value.hint == "file\nlink"


def test_a_path_that_is_named_too_is_sent(tmp_path):
    write_files(tmp_path, {"data/.tool/settings": "", "data/.tool/history": ""})
    Path("data/notes").symlink_to("../private")

    directory = SentDirectory(Path("data"), ["data/notes", "data/.tool/settings"])

    assert list_files(directory) == [".tool/settings", "notes/diary.txt", "v1/a.csv", "v2/b.csv"]
    assert ".tool" in directory.members


def test_a_link_does_not_send_a_file_whose_name_withholds_it(tmp_path):
    write_files(tmp_path, {"data/passwords.csv": ""})
    Path("data/latest.csv").symlink_to("passwords.csv")

    assert list(SentDirectory(Path("data")).withheld) == ["latest.csv", "passwords.csv"]


@pytest.mark.parametrize(
    "file", [".ssh/known_hosts", "secrets/prod/db.txt", ".aws/sso/cache/a.json", "env/pyvenv.cfg", "__pycache__/a.pyc"]
)
def test_a_private_directory_is_refused_even_if_it_is_named(tmp_path, file):
    write_files(tmp_path, {file: ""})
    with pytest.raises(ConfigurationError, match="cannot be sent, because"):
        SentDirectory(Path(file).parent)
