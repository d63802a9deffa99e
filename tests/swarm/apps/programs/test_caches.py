"""The cache that is named for a failed call, and the tokens that stay out of it."""

import tempfile

import pytest

from harness.package_index import write_files
from swarm.apps.functions.privacy.files import check_file
from swarm.apps.programs.receiving.caches import find_cache
from swarm.content.environment import OWN_PYTHON, EnvironmentReport, Kind

MODEL = "hub/models--a--b/refs/main"
OFFLINE = {"HF_HUB_OFFLINE": "1"}


@pytest.fixture
def home(tmp_path, monkeypatch):
    for name in ("HF_HOME", "HF_HUB_CACHE", "TORCH_HOME", "XDG_CACHE_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def find(*names, kind=Kind.CACHE):
    return find_cache(EnvironmentReport(OWN_PYTHON, tuple((kind, name) for name in names)))


@pytest.mark.parametrize(
    ("directory", "file", "variables"),
    [
        (".cache/huggingface", MODEL, OFFLINE),
        (".cache/torch", "hub/checkpoints/a.pth", {}),
        (".keras", "models/a.h5", {}),
        (".local/share/cartopy", "shapefiles/a.shp", {}),
    ],
)
def test_the_directory_of_the_library_is_named(home, directory, file, variables):
    missed = (f"~/{directory}/{file}", "~/.cache/other/absent")
    assert find(*missed) is None
    write_files(home / directory, {file: ""})
    assert find(*missed) == (f"{home}/{directory}", variables)


@pytest.mark.parametrize(("variable", "value"), [("HF_HOME", "disk/huggingface"), ("XDG_CACHE_HOME", "disk")])
def test_a_cache_that_a_variable_has_moved_is_found(home, monkeypatch, variable, value):
    directory = home / "disk/huggingface"
    write_files(directory, {MODEL: ""})
    monkeypatch.setenv(variable, f"{home}/{value}")
    assert find(f"~/.cache/huggingface/{MODEL}") == (str(directory), {variable: None, **OFFLINE})
    assert find(f"{directory}/{MODEL}", kind=Kind.PATH) == (str(directory), OFFLINE)  # the worker has the variable


def test_tiktoken_is_told_where_its_cache_is(home, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(home))
    write_files(home, {"data-gym-cache/9b5a": ""})
    directory = f"{home}/data-gym-cache"
    command = f"TIKTOKEN_CACHE_DIR={directory} swarm python --read {directory} --env TIKTOKEN_CACHE_DIR"
    assert command in find("$TMPDIR/data-gym-cache/9b5a").obstacle.remedy


@pytest.mark.parametrize("file", [".ssh/config", ".config/a/b", ".cache/huggingface/token", ".netrc", "data/a.csv"])
def test_logins_and_settings_are_no_caches(home, file):
    write_files(home, {file: ""})
    assert find(f"~/{file}") is None


def test_a_token_stays_unless_it_is_named(tmp_path):
    tag = "Signature: 8a477f597d28d172789f06886806bc55\n"
    write_files(tmp_path, {"hf/stored_tokens": "a", "hf/hub/CACHEDIR.TAG": tag, "data/token": "a"})
    assert check_file(tmp_path / "hf/stored_tokens", {})
    assert check_file(tmp_path / "data/token", {})
    assert check_file(tmp_path / "hf/hub/CACHEDIR.TAG", {}) is None
