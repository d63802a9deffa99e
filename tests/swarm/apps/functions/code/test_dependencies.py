"""The packages of a bundle."""

import importlib
import json
import shutil
import subprocess
import sys
import types

import pytest
import uv

from harness.package_index import Index, write_files
from swarm.apps.functions.distributions import list_installed
from swarm.content.environment import OWN_PYTHON
from swarm.errors import ConfigurationError
from tests.swarm.apps.functions.code.projects import collect, install, list_paths, list_pins

pytestmark = pytest.mark.slow


def test_installed_versions_are_locked_with_their_hashes(project, index, monkeypatch):
    digest = index.add("tinymath", "1.0")
    install(project, "tinymath", "1.0", requires=["tinyfast; extra == 'fast'", "absent; extra == 'fast'"])
    install(project, "tinyfast", "1.0")
    (package,) = collect(project, {"job.py": "import tinymath.linear"}).dependencies.lock.packages
    assert (package.name, package.version, package.hashes) == ("tinymath", "1.0", (digest,))
    monkeypatch.setitem(sys.modules, "tinyfast", sys)
    assert list_pins(collect(project, {})) == {"tinymath": "1.0", "tinyfast": "1.0"}


def test_a_loaded_optional_dependency_is_found_by_the_names_of_its_modules(project, index, monkeypatch):
    install(project, "tinymath", "1.0", requires=["tinyfast; extra == 'fast'"])
    install(project, "tinyfast", "1.0", extra_files={"speedups/__init__.py": ""})
    monkeypatch.setitem(sys.modules, "speedups", sys)
    assert list_pins(collect(project, {"job.py": "import tinymath"})) == {"tinymath": "1.0", "tinyfast": "1.0"}


def test_a_package_from_a_repository_is_sent_as_source(project):
    origin = {"tinylab-1.0.dist-info/direct_url.json": '{"url": "file:///lab", "vcs_info": {}}'}
    install(project, "tinylab", "1.0", extra_files=origin)
    bundle = collect(project, {"job.py": "import tinylab", "../.gitignore": "site-packages"})
    assert (list_paths(bundle), list_pins(bundle)) == (
        ["job.py", "tinylab-1.0.dist-info/METADATA", "tinylab/__init__.py"],
        {},
    )


def test_a_patched_package_is_named(project, index):
    index.add("patched", "1.0", extra_files={"patched/core.py": "A = 1"})
    install(project, "patched", "1.0", extra_files={"patched/core.py": "A = 2"})
    (warning,) = collect(project, {"job.py": "import patched"}).dependencies.warnings
    assert warning == "Workers install patched 1.0 from their index, but yours differs in patched/core.py."


@pytest.mark.parametrize("setting", ["PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "pip.conf"])
def test_a_namesake_is_refused_until_pips_index_is_known(project, index, monkeypatch, setting):
    private = Index(project.parent / "private")
    digest = private.add("acme", "1.0", "OWNER = 'us'")
    index.add("acme", "1.0", "OWNER = 'a stranger'")
    index.add("front", "1.0", requires=["acme"])
    install(project, "acme", "1.0", source="OWNER = 'us'")
    install(project, "front", "1.0", requires=["acme"])
    with pytest.raises(ConfigurationError, match=r"has another project named acme 1\.0"):
        collect(project, {"job.py": "import front"})
    if setting == "pip.conf":
        monkeypatch.delenv("PIP_CONFIG_FILE")
        write_files(project, {"../config/pip/pip.conf": f"[global]\r\nindex_url = {private.directory.as_uri()}"})
    else:
        monkeypatch.setenv(setting, private.directory.as_uri())
    assert collect(project, {}).dependencies.lock.packages[0].hashes == (digest,)


def test_condas_build_of_a_release_is_locked(project, index, monkeypatch):
    index.add("pydraw", "1.0", extra_files={"draw/__init__.py": "BUILD = 'wheel'"})
    site = "lib/python3.11/site-packages"
    files = {f"{site}/draw/__init__.py": "BUILD = 'conda'", f"{site}/pydraw-1.0.dist-info/METADATA": "Name: pydraw"}
    write_files(project.parent / "conda", files | {"conda-meta/pydraw-1.0-h1.json": json.dumps({"files": [*files]})})
    monkeypatch.syspath_prepend(project.parent / "conda" / site)
    bundle = collect(project, {"job.py": "import draw"})
    assert (list_paths(bundle), list_pins(bundle), bundle.dependencies.warnings) == (["job.py"], {"pydraw": "1.0"}, ())


def test_a_package_without_a_wheel_is_sent_as_files_unless_it_is_compiled(project, index):
    index.add_source("old", "1.0")
    index.add("front", "1.0", requires=["old"])
    install(project, "front", "1.0", requires=["old"])
    install(project, "old", "1.0", requires=["tinyfast"], extra_files={"old/words.txt": ""})
    install(project, "tinyfast", "1.0")
    bundle = collect(project, {"job.py": "import front"})
    assert list_paths(bundle) == ["job.py", "old-1.0.dist-info/METADATA", "old/__init__.py", "old/words.txt"]
    assert list_pins(bundle) == {"front": "1.0", "tinyfast": "1.0"}
    install(project, "native", "1.0", extra_files={"native/core.so": ""})
    with pytest.raises(ConfigurationError, match=r"cannot install native 1\.0, because it is compiled"):
        collect(project, {"job.py": "import native"})
    index.add("native", "1.0", extra_files={"native/core.so": "another binary"})
    (warning,) = collect(project, {}).dependencies.warnings
    assert warning.endswith("yours differs in native/core.so.")


def test_an_edited_module_does_not_make_another_project(project, index):
    install(project, "tinyfast", "1.0")
    bundle = collect(project, {"job.py": "import tinyfast", "../site-packages/tinyfast/__init__.py": "# edited"})
    assert bundle.dependencies.warnings[0].endswith("yours differs in tinyfast/__init__.py.")


def publish_and_install(project, index, name, **options):
    index.add(name, "1.0", **options)
    install(project, name, "1.0", **options)


def test_each_module_is_traced_to_the_distribution_that_has_it(project, index, monkeypatch):
    for name in ("first", "second"):
        publish_and_install(project, index, name, extra_files={"ports/__init__.py": "", f"ports/{name}.py": "A = 1"})
    for name in ("vision", "visionless"):
        publish_and_install(project, index, name, extra_files={f"cv/{one}.py": repr(name) for one in ("__init__", "a")})
    publish_and_install(project, index, "camera", requires=["vision"])
    like_six = "__path__ = []\n__spec__.submodule_search_locations = []"
    publish_and_install(project, index, "compat", extra_files={"seven.py": like_six})
    importlib.invalidate_caches()
    monkeypatch.setitem(sys.modules, "seven", importlib.import_module("seven"))
    bundle = collect(project, {"job.py": "import camera, cv, seven\nfrom ports import second"})
    assert list_paths(bundle) == ["job.py"]
    assert set(list_pins(bundle)) == {"camera", "compat", "first", "second", "visionless"}


def test_what_an_indirect_dependency_has_loaded_is_optional(project, index, monkeypatch):
    publish_and_install(project, index, "front", requires=["tinymath"])
    install(project, "tinymath", "1.0")
    install(project, "tinyfast", "1.0")
    monkeypatch.setitem(sys.modules, "tinymath", types.ModuleType("tinymath"))
    sys.modules["tinymath"].backend = types.ModuleType("tinyfast")
    assert "tinyfast" in list_pins(collect(project, {"job.py": "import front"}).add_optional(()))


def test_only_a_missing_wheel_is_searched_for_again(project, index):
    install(project, "tinymath", "1.0")
    install(project, "native", "1.0", extra_files={"native/core.so": ""})
    bundle = collect(project, {"job.py": "import tinymath"})
    optional = [list_installed()["native"]]
    assert list_pins(bundle.add_optional(optional)) == {"tinymath": "1.0"}
    shutil.rmtree(index.directory / "tinymath")
    assert list_pins(bundle.add_optional(optional)) == {"tinymath": "1.0"}


def test_conflicting_versions_are_locked_as_they_are_installed(project, index):
    publish_and_install(project, index, "front", requires=["tinymath>=2"])
    install(project, "tinymath", "1.0")
    assert list_pins(collect(project, {"job.py": "import front"})) == {"front": "1.0", "tinymath": "1.0"}


def test_one_newer_requirement_of_a_script_leaves_the_other_versions(project, index):
    index.add("tinyfast", "2.0", requires=["tinymath"])
    install(project, "tinyfast", "1.0")
    install(project, "tinymath", "1.0")
    metadata = '# dependencies = ["tinyfast>1"]\n# [tool.uv.sources]\n# tinyfast = { index = "cpu" }'
    bundle = collect(project, {"job.py": f"# /// script\n{metadata}\n# ///\n"})
    assert list_pins(bundle) == {"tinyfast": "2.0", "tinymath": "1.0"}


def test_only_the_index_settings_of_uv_apply(project, index, monkeypatch):
    monkeypatch.delenv("UV_DEFAULT_INDEX")
    install(project, "tinymath", "1.0")
    settings = '[tool.uv]\nrequired-version = "<0.1"\nindex = [{ url = "../index", default = true }]\n'
    settings += '[tool.uv.pip]\noutput-file = "requirements.txt"\nall-extras = true'
    assert list_pins(collect(project, {"job.py": "import tinymath", "pyproject.toml": settings})) == {"tinymath": "1.0"}


def test_a_lock_file_gains_the_extras_and_groups_that_the_code_imports(project, index):
    index.add_source("old", "1.0")
    index.add("unused", "1.0")
    settings = f'[project]\nname = "lab"\nversion = "1"\nrequires-python = "=={OWN_PYTHON}.*"\n'
    settings += 'dependencies = ["old", "unused"]\noptional-dependencies = { speed = ["tinymath<2"] }\n'
    write_files(project, {"pyproject.toml": settings + '[dependency-groups]\ndev = ["tinyfast"]'})
    subprocess.run([uv.find_uv_bin(), "lock", "--quiet", f"--python={sys.executable}"], check=True)
    install(project, "tinymath", "1.0")
    install(project, "tinyfast", "1.0")
    bundle = collect(project, {"job.py": "import tinymath, tinyfast", "uv.toml": 'required-version = "<0.1"'})
    assert list_pins(bundle) == {"tinyfast": "1.0", "tinymath": "1.0", "unused": "1.0"}
    assert (bundle.dependencies.pythons, bundle.dependencies.warnings) == ((OWN_PYTHON,), ())


def test_the_conditions_of_a_lock_file_are_checked(project):
    lock = """environments = ["sys_platform == 'darwin'"]\n[[packages]]\nname = "torch"\nversion = "2.9+cpu"\n"""
    lock += f'wheels = [{{ url = "https://cpu.example/t-2-py3-none-any.whl", hashes = {{ sha256 = "{"0" * 64}" }} }}]'
    platform, local = collect(project, {"job.py": "", "pylock.toml": lock}).dependencies.warnings
    assert "is only for: sys_platform == 'darwin'" in platform
    assert "Workers need the index at cpu.example" in local
    with pytest.raises(ConfigurationError, match=r"has lock-version 2\.0"):
        collect(project, {"pylock.toml": 'lock-version = "2.0"'})


@pytest.mark.parametrize(("requirement", "version"), [("tinymath", "1.0"), ("tinymath>1", "2.0")])
def test_script_metadata_prefers_installed_versions(project, index, requirement, version):
    install(project, "tinymath", "1.0")
    metadata = f'# requires-python = ">=3.13.1"\n# dependencies = ["{requirement}", "task-swarm @ file:///swarm"]'
    bundle = collect(project, {"job.py": f"# /// script\n{metadata}\n# ///\nimport tinymath"})
    assert (list_pins(bundle), bundle.dependencies.pythons) == ({"tinymath": version}, ("3.13", "3.14", "3.15"))
    assert bundle.dependencies.warnings == ("Workers install tinymath 2.0, but this program has 1.0.",) * (
        version == "2.0"
    )


@pytest.mark.parametrize(
    ("metadata", "message"),
    [
        ('dependencies = ["a @ file:///a.whl"]', "takes a from a URL or a path"),
        ('dependencies = ["a"]\n# [tool.uv.sources]\n# a = { path = "a" }', "takes a from a URL or a path"),
        ('dependencies = "a"', "Expected `array`"),
        ("dependencies = [a]", "are invalid"),
    ],
)
def test_unusable_metadata_is_an_error(project, metadata, message):
    with pytest.raises(ConfigurationError, match=message):
        collect(project, {"job.py": f"# /// script\n# {metadata}\n# ///\n"})


def test_the_projects_lock_file_is_used(project, index):
    settings = '[project]\nname = "lab"\nversion = "1"\nrequires-python = ">=3.11"\ndependencies = ["tinymath<2"]\n'
    write_files(project, {"pyproject.toml": settings + '[dependency-groups]\ndev = ["tinyfast"]', "job.py": ""})
    subprocess.run([uv.find_uv_bin(), "lock", "--quiet", f"--python={sys.executable}"], check=True)
    bundle = collect(project, {})
    assert (list_pins(bundle), bundle.dependencies.source) == ({"tinymath": "1.0"}, "uv.lock")

    subprocess.run([uv.find_uv_bin(), "export", "--quiet", "--output-file=pylock.toml"], check=True)
    (project / "uv.lock").unlink()
    bundle = collect(project, {})
    assert (list_pins(bundle), bundle.dependencies.source) == ({"tinymath": "1.0", "tinyfast": "1.0"}, "pylock.toml")
