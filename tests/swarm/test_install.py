"""The installation of packages, with the real pip and a small project."""

import hashlib
import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from harness.package_index import write_files
from swarm.content.environment import OWN_PYTHON
from swarm.installer.install import _CHECKED_MODULES, APP_CONTROL_ADVICE, InstallError, _find_pip, install, install_lock
from swarm.installer.selection import PREVIOUS_SELECTION, read_selection, restore_selection

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("install")]


def write_wheel(path: Path, files: dict[str, str]) -> Path:
    name, version, *_ = path.name.split("-")
    metadata = {
        "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(path, "w") as archive:
        for member, text in files.items():
            archive.writestr(member, text)
        for member, text in metadata.items():
            archive.writestr(f"{name}-{version}.dist-info/{member}", text)
    return path


def publish(index: Path, version: int) -> str:
    """Add a version of a dependency to an index, and return its lock."""
    wheel = write_wheel(index / f"tea-{version}-py3-none-any.whl", {"tea.py": f"version = {version}"})
    return f"tea=={version} --hash=sha256:{hashlib.sha256(wheel.read_bytes()).hexdigest()}\n"


@pytest.fixture
def index(tmp_path, monkeypatch):
    """A directory of packages, which only the owner's pip.conf names."""
    for name in [name for name in os.environ if name.startswith("PIP_")]:
        monkeypatch.delenv(name)
    index = tmp_path / "index"
    index.mkdir()
    (tmp_path / "pip.conf").write_text(
        f"[global]\nno-index = true\nfind-links = /missing\n[install]\nfind_links = {index}\n"
    )
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    return index


@pytest.fixture(scope="module")
def unpacked_pip(tmp_path_factory):
    directory = tmp_path_factory.mktemp("pip")
    with zipfile.ZipFile(_find_pip()) as archive:
        archive.extractall(directory)
    return directory


@pytest.fixture(autouse=True)
def cached_pip(unpacked_pip, monkeypatch):
    """Python caches no bytecode for a wheel, so it would compile pip for each of its many runs."""
    monkeypatch.setattr("swarm.installer.install._find_pip", lambda: unpacked_pip)


@pytest.fixture(autouse=True)
def bare_python(monkeypatch):
    """The installer's Python has no copy of this project."""
    monkeypatch.setattr(sys, "executable", os.path.realpath(sys.executable))


def install_version(home: Path, version: int, lock: str, program: str = "import tea") -> Path:
    """Install a version of the project, and return its directory."""
    shutil.rmtree(home / "tmp", ignore_errors=True)
    (home / "tmp").mkdir(parents=True)
    files = {module.replace(".", "/") + ".py": "" for module in _CHECKED_MODULES}
    files |= {"swarm/__init__.py": program, f"swarm/only_{version}.py": "", "rendezvous/__init__.py": ""}
    files |= {"swarm/installer/worker.txt": lock, "swarm/installer/build.txt": ""}
    install(home, write_wheel(home / f"tmp/task_swarm-{version}-py3-none-any.whl", files))
    (metadata,) = home.glob(f"packages-*/task_swarm-{version}.dist-info")
    return metadata.parent


def test_only_the_index_of_the_owners_settings_applies(tmp_path, index, monkeypatch):
    with (tmp_path / "pip.conf").open("a") as settings:
        settings.write(f"prefix = ~/opt\nuser = true\ndry-run = true\nroot = {tmp_path}/elsewhere\nquiet = 3\n")
    monkeypatch.setenv("PIP_REQUIRE_VIRTUALENV", "1")
    monkeypatch.setenv("PIP_CONSTRAINT", str(tmp_path / "missing.txt"))
    monkeypatch.setenv("PIP_PYTHON", str(tmp_path / "missing"))
    (tmp_path / "lock").write_text(publish(index, 1))

    install_lock(tmp_path / "lock", "--target", tmp_path / "target")

    assert (tmp_path / "target/tea.py").read_text() == "version = 1"


def test_dependencies_are_copied_unless_they_are_damaged_or_changed(tmp_path, index):
    home = tmp_path / "home"
    lock = publish(index, 1)
    first = install_version(home, 1, lock)

    index.rename(tmp_path / "away")
    second = install_version(home, 2, lock)
    (tmp_path / "away").rename(index)
    names = {path.name for path in second.iterdir()} - {"__pycache__"}
    assert names == {"dependencies.sha256", "swarm", "task_swarm-2.dist-info", "tea-1.dist-info", "tea.py"}
    assert [path.name for path in second.glob("swarm/only_*")] == ["only_2.py"]

    (second / "tea.py").write_text("damaged")
    assert (first / "tea.py").read_text() == "version = 1"
    shutil.rmtree(first)
    assert (install_version(home, 3, lock) / "tea.py").read_text() == "version = 1"

    assert (install_version(home, 4, publish(index, 2)) / "tea.py").read_text() == "version = 2"


def test_added_packages_follow_the_worker_to_another_python(tmp_path, index):
    home = tmp_path / "home"
    first = install_version(home, 1, "", "")
    old = (home / f"lib/python{OWN_PYTHON}").rename(home / "lib/python3.10") / "site-packages"
    (home / "pyvenv.cfg").write_text("version = 3.10.1\n")
    added = {
        "private.py": "",
        "tea.cpython-310-x86_64-linux-gnu.so": "",
        "tea-1.dist-info/METADATA": "Name: tea\nVersion: 1\n",
        "tea-1.dist-info/WHEEL": "Tag: cp310-cp310-linux_x86_64\n",
    }
    write_files(old, added)
    selection = read_selection(home)

    publish(index, 2)
    with pytest.raises(
        InstallError, match=r"(?s)that you have added cannot be installed.*tea==1.*upgrade or uninstall"
    ):
        install_version(home, 2, "", "")
    assert read_selection(home) == selection

    publish(index, 1)
    with pytest.raises(InstallError, match="the index has a different package named tea"):
        install_version(home, 2, "", "")
    with zipfile.ZipFile(next(index.rglob("tea-1-*.whl"))) as wheel:
        wheel.extract("tea-1.dist-info/METADATA", old)

    write_files(old, {"tea-1.dist-info/direct_url.json": "{}"})
    with pytest.raises(InstallError, match="tea did not come from an index"):
        install_version(home, 2, "", "")
    (old / "tea-1.dist-info/direct_url.json").unlink()

    install_version(home, 3, "", "")
    program = "import private, swarm.only_3, tea; print(tea.version)"
    assert subprocess.check_output([home / "bin/python", "-I", "-c", program]) == b"1\n"
    assert list(home.rglob("*.so")) == [old / "tea.cpython-310-x86_64-linux-gnu.so"]
    assert first.name not in read_selection(home)  # or it would never be removed

    restore_selection(home, (home / PREVIOUS_SELECTION).read_text())
    assert read_selection(home) == selection


def test_library_that_windows_blocks_gets_advice(tmp_path, index):
    error = "DLL load failed while importing _rust: An Application Control policy has blocked this file."
    with pytest.raises(InstallError) as failure:
        install_version(tmp_path / "home", 1, "", f"raise ImportError({error!r})")

    assert failure.value.args[1:] == APP_CONTROL_ADVICE
