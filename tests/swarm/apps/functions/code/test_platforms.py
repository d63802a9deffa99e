"""Locks for workers with Linux, from a Mac and with the installer's own settings."""

import json
import subprocess
import sys

import packaging.markers
import pytest
import uv
from packaging.tags import parse_tag, sys_tags

from harness.package_index import Index, IndexServer, write_files
from harness.sites import certificate
from swarm.apps.functions.distributions import list_installed
from swarm.apps.functions.worker.environments import list_requirements
from swarm.content.environment import OWN_PYTHON
from swarm.errors import ConfigurationError
from tests.swarm.apps.functions.code.projects import collect, install, list_paths

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="this machine stands for the worker")

MAC = "py3-none-macosx_11_0_arm64"
LINUX = "py3-none-manylinux2014_x86_64"
COMPILED = {"extra_files": {"native.so": "binary"}}
SETTINGS = '[project]\nname = "lab"\nversion = "1"\nrequires-python = ">=3.11"\ndependencies = {}'


@pytest.fixture
def collect_on_mac(project, monkeypatch):
    def collect_on_mac(files, *optional):
        values = {"sys_platform": "darwin", "platform_system": "Darwin", "platform_machine": "arm64"}
        environment = packaging.markers.default_environment() | values
        tags = parse_tag(MAC) | {tag for tag in sys_tags() if tag.platform == "any"}
        with monkeypatch.context() as patch:
            patch.setattr(packaging.markers, "default_environment", environment.copy)
            patch.setattr("swarm.apps.functions.code.releases._list_own_tags", lambda: tags)
            return collect(project, files).add_optional([list_installed()[name] for name in optional])

    return collect_on_mac


def list_installs(bundle):
    """Return the names of the packages that a worker with Linux installs."""
    names = sorted(line.split()[0] for line in list_requirements(bundle.dependencies.lock, f"{OWN_PYTHON}.0"))
    assert names == sorted(release.name for release in bundle.dependencies.list_for_linux())
    return names


def lock(project, *requirements):
    write_files(project, {"pyproject.toml": SETTINGS.format(json.dumps(requirements))})
    subprocess.run([uv.find_uv_bin(), "lock", "--quiet", f"--python={sys.executable}"], check=True)


def format_pylock(name, tag, heading=""):
    wheel = f'{{ url = "https://files.example/{name}-1.0-{tag}.whl", hashes = {{ sha256 = "{"0" * 64}" }} }}'
    return f'{heading}\n[[packages]]\nname = "{name}"\nversion = "1.0"\nwheels = [{wheel}]'


@pytest.mark.slow
def test_only_a_mac_installs_an_unused_package_for_macos(project, index, collect_on_mac):
    index.add("cocoa", "1.0", tag=MAC)
    lock(project, "cocoa", "tinymath")
    bundle = collect_on_mac({"job.py": ""})
    assert (list_installs(bundle), bundle.dependencies.warnings) == (["tinymath"], ())
    assert [package.name for package in bundle.dependencies.lock.packages] == ["cocoa", "tinymath"]


def test_an_unused_package_for_another_python_is_left_out(project):
    bundle = collect(project, {"job.py": "", "pylock.toml": format_pylock("old", "cp38-cp38-manylinux1_x86_64")})
    assert list_installs(bundle) == []


@pytest.mark.slow
def test_an_accelerator_for_macos_counts_as_lacking(project, index, collect_on_mac):
    index.add("metal", "1.0", tag=MAC, **COMPILED)
    install(project, "metal", "1.0", **COMPILED)
    install(project, "tinymath", "1.0")
    bundle = collect_on_mac({"job.py": "import tinymath"}, "metal")
    assert (list_installs(bundle), bundle.dependencies.names) == (["tinymath"], {"tinymath"})
    with pytest.raises(ConfigurationError, match=r"cannot install metal 1\.0, because it is compiled"):
        collect_on_mac({"job.py": "import metal"})


@pytest.mark.slow
def test_a_scripts_compiled_dependency_without_a_wheel_is_named(project, index):
    index.add_source("native", "1.0")
    install(project, "native", "1.0", **COMPILED)
    bundle = collect(project, {"job.py": '# /// script\n# dependencies = ["native", "tinyfast"]\n# ///\n'})
    assert list_installs(bundle) == ["tinyfast"]
    assert bundle.dependencies.warnings[0].startswith("Workers will lack native 1.0")


@pytest.mark.slow
@pytest.mark.parametrize("has_wheel", [True, False], ids=["conflict", "no wheel"])
def test_what_only_linux_needs_is_locked_or_named(project, index, collect_on_mac, has_wheel):
    requires = ["tinymath>=2", "inotify; sys_platform == 'linux'", "fuse; sys_platform == 'linux' and extra == 'all'"]
    for name, options in {"front": {"requires": requires}, "app": {"requires": ["front[all]"]}}.items():
        index.add(name, "1.0", **options)
        install(project, name, "1.0", **options)
    install(project, "tinymath", "1.0")
    index.add("fuse", "1.0", requires=["tinyfast", "tinymath"])
    (index.add if has_wheel else index.add_source)("inotify", "1.0")
    bundle = collect_on_mac({"job.py": "import app"})
    assert list_installs(bundle) == ["app", "front", "fuse", *["inotify"] * has_wheel, "tinyfast", "tinymath"]
    warning = "Workers will lack inotify, which is required on Linux, but has no suitable wheel."
    assert bundle.dependencies.warnings == (() if has_wheel else (warning,))


def test_a_lock_file_of_one_platform_gets_the_wheels_for_linux(project, index, collect_on_mac):
    digest = index.add("native", "1.0", tag=LINUX, **COMPILED)
    install(project, "native", "1.0", **COMPILED)
    bundle = collect_on_mac({"job.py": "import native", "pylock.toml": format_pylock("native", MAC)})
    assert [package.hashes for package in bundle.dependencies.lock.packages] == [(digest,)]
    assert (list_installs(bundle), bundle.dependencies.warnings) == (["native"], ())


@pytest.mark.slow
def test_a_wheel_from_a_url_is_sent_if_the_program_uses_it(project, index):
    private = Index(project.parent / "private")
    private.add("model", "1.0")
    requirement = f"model @ {private.directory.as_uri()}/model/model-1.0-py3-none-any.whl"
    lock(project, requirement, "tinymath")
    install(project, "model", "1.0")
    bundle = collect(project, {"job.py": ""})
    assert (list_installs(bundle), list_paths(bundle)) == (["tinymath"], ["job.py"])
    for heading in ("", f'# /// script\n# dependencies = ["{requirement}"]\n# ///\n'):
        assert "model/__init__.py" in list_paths(collect(project, {"job.py": f"{heading}import model"}))


def test_a_lock_file_for_another_python_is_named(project):
    pylock = format_pylock("pure", "py3-none-any", 'requires-python = "==3.10.*"')
    (warning,) = collect(project, {"job.py": "", "pylock.toml": pylock}).dependencies.warnings
    assert warning == f"pylock.toml is for Python ==3.10.*, but is installed for {OWN_PYTHON}."


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["trusted-host", "cert"])
def test_pips_trust_in_an_index_applies(project, index, monkeypatch, setting):
    server_context, _ = certificate(project.parent, "127.0.0.1", is_ca=False)
    install(project, "tinymath", "1.0")
    for name in ("UV_DEFAULT_INDEX", "PIP_CONFIG_FILE"):
        monkeypatch.delenv(name)
    value = {"trusted-host": "127.0.0.1", "cert": project.parent / "certificate.pem"}[setting]
    with IndexServer(index, server_context) as server:
        write_files(project, {"../config/pip/pip.conf": f"[global]\nindex-url = {server.url}\n{setting} = {value}"})
        bundle = collect(project, {"job.py": "import tinymath"})
    assert (list_installs(bundle), bundle.dependencies.warnings) == (["tinymath"], ())


@pytest.mark.slow
def test_pips_links_are_a_last_resort(project, index, monkeypatch):
    """What can be sent as it is installed needs no settings on the workers."""
    private = Index(project.parent / "private")
    for name, options in {"pure": {}, "native": COMPILED}.items():
        private.add(name, "1.0", **options)
        install(project, name, "1.0", **options)
    monkeypatch.setenv("PIP_FIND_LINKS", " ".join(f"{private.directory}/{name}" for name in ("pure", "native", "gone")))
    bundle = collect(project, {"job.py": "import native, pure"})
    assert (list_installs(bundle), [one.name for one in bundle.dependencies.as_files]) == (["native"], ["pure"])


@pytest.mark.slow
def test_pips_links_replace_an_index_that_it_does_not_use(project, index, monkeypatch):
    install(project, "tinymath", "1.0")
    with IndexServer(index) as server:
        monkeypatch.setenv("UV_DEFAULT_INDEX", server.url)
    monkeypatch.setenv("UV_HTTP_RETRIES", "0")
    monkeypatch.setenv("PIP_FIND_LINKS", str(index.directory / "tinymath"))
    with pytest.raises(ConfigurationError, match="uv cannot lock"):
        collect(project, {"job.py": "import tinymath"})
    monkeypatch.setenv("PIP_NO_INDEX", "yes")
    assert list_installs(collect(project, {})) == ["tinymath"]
