import os

import pytest

from harness.package_index import Index


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A directory on the path, beside an environment's packages."""
    for name in ("site-packages", "project"):
        (tmp_path / name).mkdir()
        monkeypatch.syspath_prepend(tmp_path / name)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "gitconfig"))
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    for name in ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_CERT", "PIP_FIND_LINKS", "PIP_NO_INDEX"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path / "project"


@pytest.fixture
def index(tmp_path, monkeypatch):
    index = Index(tmp_path / "index")
    for name, value in index.environment.items():
        monkeypatch.setenv(name, value)
    for name, version in (("tinymath", "1.0"), ("tinymath", "2.0"), ("tinyfast", "1.0")):
        index.add(name, version)
    return index
