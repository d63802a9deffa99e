"""The selection of a bundle's files and packages."""

import importlib
import os
import subprocess
import sys

import pytest
import uv

from swarm.code.packing import collect_project
from swarm.content.calls import Location
from swarm.errors import ConfigurationError
from tests.package_index import Index, list_files, write_files


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A directory on the path, beside an environment's packages."""
    for name in ("site-packages", "project"):
        (tmp_path / name).mkdir()
        monkeypatch.syspath_prepend(tmp_path / name)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "project"


@pytest.fixture
def index(tmp_path, monkeypatch):
    index = Index(tmp_path / "index")
    for name, value in index.environment.items():
        monkeypatch.setenv(name, value)
    for name, version in (("tinymath", "1.0"), ("tinymath", "2.0"), ("tinyfast", "1.0")):
        index.add(name, version)
    return index


def install(project, name, version, **options):
    write_files(project.parent / "site-packages", list_files(name, version, **options))


def collect(project, files, *included):
    write_files(project, files)
    importlib.invalidate_caches()
    script = Location("job", "f", (project / "job.py").as_uri(), is_script=True)
    return collect_project([script], [project / path for path in included])


def list_paths(bundle):
    return sorted(map(str, bundle.files))


def list_pins(bundle):
    return {package.name: package.version for package in bundle.lock.packages}


def test_only_what_the_module_imports_is_sent(project):
    job = """
import json, swarm, importlib
from typing import TYPE_CHECKING
from tools.stats import mean
from space import part
if TYPE_CHECKING:
    import only_types
try:
    import not_installed
except ImportError:
    pass
def f():
    import lazy
    return importlib.import_module("by_name")
if __name__ == "__main__":
    import only_main
"""
    files = dict.fromkeys(("lazy.py", "by_name.py", "tools/__init__.py", "tools/plugins/extra.py", "space/part.py"), "")
    files |= {"job.py": job, "tools/stats.py": "from . import core", "tools/core.py": "import deep", "deep.py": "(("}
    others = ("only_types.py", "only_main.py", "other.py", ".env", "tools/data.csv", "tools/.old.py", "space/other.py")
    bundle = collect(project, files | dict.fromkeys(others, ""))
    assert list_paths(bundle) == sorted(files)
    assert (bundle.lock.packages, bundle.argv, bundle.warnings) == ((), (), ())


def test_a_script_saved_on_windows_gives_the_same_bundle(project, index):
    script = '\ufeff# /// script\r\n# dependencies = ["tinymath"]\r\n# ///\r\nimport helper\r\n'
    bundle = collect(project, {"job.py": script, "helper.py": ""})
    assert (list_paths(bundle), list_pins(bundle)) == (["helper.py", "job.py"], {"tinymath": "2.0"})


def test_ignored_modules_are_reported_and_not_sent(project):
    files = {"job.py": "import local_settings, app", "app/__init__.py": "", "app/kept_local.py": ""}
    left_out = {
        ".gitignore": "build\\\n*local*.py",
        "app/.gitignore": "!kept*",
        "local_settings.py": "",
        "app/local.py": "",
    }
    bundle = collect(project, files | left_out)
    assert list_paths(bundle) == sorted(files)
    (warning,) = bundle.warnings
    assert warning.startswith(f"The code imports {project}/local_settings.py, which is not sent, because Git ignores")
    with pytest.raises(ConfigurationError, match=r"job\.py cannot be sent, because Git ignores it"):
        collect(project, {".gitignore": "job.py"})


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        (".env", "it is hidden"),
        ("prod.env", "it looks like a key"),
        ("id_ed25519", "it looks like a key"),
        ("raw.tmp", "Git ignores it"),
        ("innocent.txt", "it is hidden"),
    ],
)
def test_secrets_are_not_sent_even_if_they_are_named(project, name, reason):
    content = "-----BEGIN OPENSSH " + "PRIVATE KEY-----" if name == "id_ed25519" else ""
    files = {"job.py": "", ".gitignore": "*.tmp", ".secret": "", "data/table.csv": "", f"data/{name}": content}
    if name == "innocent.txt":
        write_files(project, {"data/table.csv": files.pop(f"data/{name}")})
        (project / "data" / name).symlink_to(project / ".secret")
    bundle = collect(project, files, "data")
    assert list_paths(bundle) == ["data/table.csv", "job.py"]
    assert bundle.warnings == (f"{project}/data/{name} is not sent, because {reason}.",)
    with pytest.raises(ConfigurationError, match=f"cannot be included, because {reason}"):
        collect(project, {}, f"data/{name}")


def test_too_much_data_is_refused(project):
    (project / "large.bin").touch()
    os.truncate(project / "large.bin", 51_000_000)
    with pytest.raises(ConfigurationError, match=r"large\.bin, the code and its files exceed 50 MB"):
        collect(project, {"job.py": ""}, "large.bin")


@pytest.mark.parametrize(
    ("source", "is_read"),
    [
        ("ARGS = parser.parse_args()", True),
        ("def parse(): return parser.parse_args()\nARGS = parse()", True),
        ("def f(): return sys.argv[1]", True),
        ("import settings\nARGS = settings.get_args()", True),
        ("from settings import get_args as load\nclass Options:\n  scale = load().scale", True),
        ("import settings\nOPTIONS = settings.Options()", True),
        ("import settings\nif __name__ == '__main__': settings.Options()", False),
        ("def main(): parser.parse_args()\nif __name__ == '__main__': main(sys.argv)", False),
    ],
)
def test_the_command_line_is_sent_only_if_workers_would_read_it(project, source, is_read):
    settings = "def get_args(): return parser.parse_args()\nclass Options:\n  def __init__(self): get_args()"
    assert collect(project, {"job.py": source, "settings.py": settings}).argv == (tuple(sys.argv) if is_read else ())


def test_variables_and_optional_files_that_stay_here_are_reported(project, monkeypatch):
    job = """
os.environ["OWN"] = "1"
def f(directory):
    os.getenv("TOKEN"), os.environ["OWN"], os.environ.get("UNSET"), os.environ["HOME"]
    os.path.exists("config.json"), Path("sent.txt").exists(), glob.glob("*.csv"), exists("missing"), directory.glob("*")
def main():
    os.getenv("FOR_MAIN")
"""
    for name in ("TOKEN", "OWN", "FOR_MAIN"):
        monkeypatch.setenv(name, "1")
    bundle = collect(project, {"job.py": job, "config.json": "", "sent.txt": "", "a.csv": ""}, "sent.txt")
    assert [warning.partition(",")[0] for warning in bundle.warnings] == [
        "The code reads the variable TOKEN",
        "The code looks for *.csv",
        "The code looks for config.json",
    ]


def test_the_imports_of_an_included_module_are_followed(project):
    bundle = collect(project, {"job.py": "", "plugins/a.py": "import helper", "helper.py": ""}, "plugins")
    assert list_paths(bundle) == ["helper.py", "job.py", "plugins/a.py"]


def test_files_in_hidden_directories_are_not_sent(project):
    write_files(project, {"job.py": "", ".aws/credentials": "", "data/table.csv": ""})
    (project / "data" / "link").symlink_to(project / ".aws" / "credentials")
    assert list_paths(collect(project, {}, "data")) == ["data/table.csv", "job.py"]
    with pytest.raises(ConfigurationError, match="it is hidden"):
        collect(project, {}, ".aws/credentials")


def test_installed_versions_are_locked_with_their_hashes(project, index, monkeypatch):
    digest = index.add("tinymath", "1.0")
    install(project, "tinymath", "1.0", requires=["tinyfast; extra == 'fast'", "absent; extra == 'fast'"])
    install(project, "tinyfast", "1.0")
    (package,) = collect(project, {"job.py": "import tinymath.linear"}).lock.packages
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
    assert (list_paths(bundle), list_pins(bundle)) == (["job.py", "tinylab/__init__.py"], {})


def test_a_package_from_a_file_may_differ_from_the_release(project, index):
    install(project, "tinyfast", "1.0", extra_files={"tinyfast-1.0.dist-info/direct_url.json": '{"archive_info": {}}'})
    (warning,) = collect(project, {"job.py": "import tinyfast"}).warnings
    assert warning == "Workers install tinyfast from their index, but this program has it from a file."


def test_a_package_that_no_index_has_is_an_error(project, index):
    install(project, "private", "1.0")
    with pytest.raises(ConfigurationError, match="private was not found"):
        collect(project, {"job.py": "import private"})


@pytest.mark.parametrize(("requirement", "version"), [("tinymath", "1.0"), ("tinymath>1", "2.0")])
def test_script_metadata_prefers_installed_versions(project, index, requirement, version):
    install(project, "tinymath", "1.0")
    metadata = f'# requires-python = ">=3.11"\n# dependencies = ["{requirement}", "task-swarm @ file:///swarm"]'
    bundle = collect(project, {"job.py": f"# /// script\n{metadata}\n# ///\nimport tinymath"})
    assert (list_pins(bundle), bundle.lock.requires_python) == ({"tinymath": version}, ">=3.11")
    assert bundle.warnings == ("Workers install tinymath 2.0, but this program has 1.0.",) * (version == "2.0")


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
    assert (list_pins(bundle), bundle.lock_source) == ({"tinymath": "1.0"}, "uv.lock")

    subprocess.run([uv.find_uv_bin(), "export", "--quiet", "--output-file=pylock.toml"], check=True)
    (project / "uv.lock").unlink()
    bundle = collect(project, {})
    assert (list_pins(bundle), bundle.lock_source) == ({"tinymath": "1.0", "tinyfast": "1.0"}, "pylock.toml")
