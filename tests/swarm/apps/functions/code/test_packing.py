"""The selection of a bundle's files."""

import json
import os
import random
import sys

import pytest

from harness.package_index import write_files
from swarm.errors import ConfigurationError
from tests.seeds import list_seeds
from tests.swarm.apps.functions.code.projects import collect, git, install, list_paths, list_pins

KEY = "-----BEGIN EC " + "PRIVATE KEY-----\n" + "A" * 64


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
    assert (bundle.dependencies.lock.packages, bundle.argv, bundle.warnings) == ((), (), ())


def test_a_script_saved_on_windows_gives_the_same_bundle(project, index):
    script = '\ufeff# /// script\r\n# dependencies = ["tinymath"]\r\n# ///\r\nimport helper\r\n'
    bundle = collect(project, {"job.py": script, "helper.py": ""})
    assert (list_paths(bundle), list_pins(bundle)) == (["helper.py", "job.py"], {"tinymath": "2.0"})


@pytest.mark.git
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
    imported, others = bundle.warnings
    assert imported.startswith("The code imports local_settings.py, which is not sent, because Git ignores")
    assert others == "These files are not sent:\n  app/local.py: Git ignores it"
    assert "local_settings.py" in list_paths(collect(project, {}, "local_settings.py"))
    with pytest.raises(ConfigurationError, match=r"job\.py cannot be sent, because Git ignores it"):
        collect(project, {".gitignore": "job.py"})


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        (".env", "it may have credentials"),
        ("prod.env", "it looks like a key"),
        ("id_ed25519", "it looks like a key"),
        ("credentials.json", "it may have credentials"),
        ("passwords.csv", "it may have credentials"),
        ("raw.tmp", "Git ignores it"),
        ("innocent.txt", "it links to {}/.secret"),
    ],
)
def test_a_private_file_is_sent_only_if_it_is_named_by_itself(project, name, reason):
    content = "-----BEGIN OPENSSH " + "PRIVATE KEY-----" if name == "id_ed25519" else ""
    files = {"job.py": "", ".gitignore": "*.tmp", ".secret": "", "data/table.csv": "", f"data/{name}": content}
    if name == "innocent.txt":
        write_files(project, {"data/table.csv": files.pop(f"data/{name}")})
        (project / "data" / name).symlink_to(project / ".secret")
    bundle = collect(project, files, "data")
    assert list_paths(bundle) == ["data/table.csv", "job.py"]
    assert bundle.warnings == (f"These files are not sent:\n  data/{name}: {reason.format(project)}",)
    bundle = collect(project, {}, f"data/{name}")
    assert list_paths(bundle) == [f"data/{name}", "job.py"]
    assert bundle.warnings == ()


@pytest.mark.parametrize("name", ["*.py", "job", "~/.netrc"])
def test_an_included_name_must_be_a_path(project, name):
    with pytest.raises(FileNotFoundError, match="include takes the paths"):
        collect(project, {"job.py": ""}, name)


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


def test_the_imports_of_an_included_module_are_followed(project):
    bundle = collect(project, {"job.py": "", "plugins/a.py": "import helper", "helper.py": ""}, "plugins")
    assert list_paths(bundle) == ["helper.py", "job.py", "plugins/a.py"]


def test_files_in_hidden_directories_are_not_sent(project):
    write_files(project, {"job.py": "", ".aws/credentials": "", "data/table.csv": ""})
    (project / "data" / "link").symlink_to(project / ".aws" / "credentials")
    assert list_paths(collect(project, {}, "data")) == ["data/table.csv", "job.py"]
    with pytest.raises(ConfigurationError, match="it is hidden"):
        collect(project, {}, ".aws")


@pytest.mark.git
@pytest.mark.parametrize("seed", list_seeds(25, in_ci=10))
def test_ignored_files_are_those_that_git_ignores(project, seed):
    rng = random.Random(seed)
    directories = ["", "a/", "b/", "a/b/", "a/prod/", "b/prod/", "a/b/my dir/"]
    names = ["table.json", "x.txt", "y.txt", "#z", "é.csv", ":colon"]
    patterns = [*names, "*.txt", "*", "a", "b/", "prod/", "/b", "**/prod/*", "a/**", "[xy].*", "\\#z", "my dir", "*/"]

    def choose_rules():
        return rng.choice(["\n", "\r\n"]).join(rng.choice(["", "!"]) + one for one in rng.sample(patterns, 2))

    git(project, "init")
    files = [f"data/{directory}{name}" for directory in directories for name in rng.sample(names, 3)]
    ignore_files = [f"data/{directory}.gitignore" for directory in rng.sample(directories, 3)]
    ignore_files += [".gitignore", ".git/info/exclude", "../config/git/ignore"]
    write_files(project, dict.fromkeys([*files, "job.py"], "") | {name: choose_rules() for name in ignore_files})
    git(project, "add", "--force", "job.py", *rng.sample(files, 3))
    ignored = git(project, "check-ignore", "--stdin", "-z", input="\0".join(files)).stdout.split("\0")
    assert list_paths(collect(project, {}, "data")) == sorted({"job.py", *files}.difference(ignored))


@pytest.mark.git
@pytest.mark.parametrize("place", ["repository", "no repository", "no git"])
def test_a_negated_directory_does_not_expose_its_ignored_files(project, monkeypatch, place):
    if place == "repository":
        git(project, "init")
    if place == "no git":
        monkeypatch.setenv("PATH", str(project))
    rules = {"../.gitignore": "*", ".gitignore": "table.json", "conf/.gitignore": "!prod/"}
    bundle = collect(project, {"job.py": "", "conf/prod/table.json": "", "conf/prod/a.json": "", **rules}, "conf")
    assert list_paths(bundle) == ["conf/prod/a.json", "job.py"]


@pytest.mark.git
def test_private_modules_are_sent_only_if_they_are_named(project):
    private = {"app/signing.py": f"KEY = {KEY!r}", "app/settings_local.py": "", "app/secrets.py": ""}
    files = {"job.py": "import app", "app/__init__.py": 'HEADER = "-----BEGIN PRIVATE KEY-----\\n"'}
    bundle = collect(project, files | private | {"../config/git/ignore": "*_local.py"})
    reasons = (
        "\n  app/secrets.py: it may have credentials\n  app/settings_local.py: Git ignores it"
        "\n  app/signing.py: it looks like a key"
    )
    assert (list_paths(bundle), bundle.warnings) == (sorted(files), ("These files are not sent:" + reasons,))
    bundle = collect(project, {"job.py": "from app import signing, settings_local, secrets"})
    assert list_paths(bundle) == sorted(files)
    assert (
        "The code imports app/signing.py, which is not sent, because it looks like a key.\n"
        "To let the workers' owners read it, use:\n"
        "  with swarm.Pool: Pool(include=['app/signing.py'])\n"
        "  with other pools: swarm python --read app/signing.py"
    ) in bundle.warnings
    bundle = collect(project, {}, *private)
    assert list_paths(bundle) == sorted(files | private)
    assert bundle.warnings == ()


def test_a_function_whose_module_has_a_key_is_refused_unless_that_is_included(project):
    with pytest.raises(ConfigurationError, match="cannot be sent, because it looks like a key") as error:
        collect(project, {"job.py": f"KEY = {KEY!r}"})
    assert "Pool(include=['job.py'])" in error.value.hint
    assert list_paths(collect(project, {}, "job.py")) == ["job.py"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("text", [KEY, KEY.replace("\n", "\r\n"), KEY.replace("\n", " "), json.dumps({"a": KEY})])
def test_a_key_is_found_anywhere_in_a_file(project, text, encoding):
    (project / "data").mkdir()
    (project / "data/large.txt").write_text(" " * (2**20 - 20) + text, encoding=encoding)
    (project / "data/small.txt").write_text(text, encoding=encoding)
    assert list_paths(collect(project, {"job.py": ""}, "data")) == ["job.py"]


def test_a_link_out_of_the_project_is_sent_only_as_a_module(project):
    write_files(project, {"app/__init__.py": "", "data/table.csv": "", "../other.py": ""})
    for name in ("app/linked.py", "data/linked.txt"):
        (project / name).symlink_to(project.parent / "other.py")
    bundle = collect(project, {"job.py": "import app"}, "data")
    assert list_paths(bundle) == ["app/__init__.py", "app/linked.py", "data/table.csv", "job.py"]
    assert bundle.warnings == (f"These files are not sent:\n  data/linked.txt: it links to {project.parent}/other.py",)


def test_a_module_with_a_password_is_sent_only_if_it_is_named(project):
    files = {"job.py": "import config", "config.py": "PASSWORD = 'Xk29fjQp7Lq'", "secrets/db.txt": ""}
    assert list_paths(collect(project, files)) == ["job.py"]
    assert list_paths(collect(project, {}, "config.py")) == ["config.py", "job.py"]
    with pytest.raises(ConfigurationError, match="secrets cannot be included, because it may have credentials"):
        collect(project, {}, "secrets")


def test_an_editable_package_has_its_metadata_and_generated_modules(project):
    origin = json.dumps({"url": project.as_uri(), "dir_info": {"editable": True}})
    metadata = {"METADATA": "Name: lib", "RECORD": "lib.pth,,", "direct_url.json": origin}
    write_files(project.parent / "site-packages/lib-1.0.dist-info", metadata)
    files = {"job.py": "import lib", "lib/__init__.py": "from . import _version", "lib/_version.py": ""}
    bundle = collect(project, files | {".gitignore": "_version.py"})
    assert (list_paths(bundle), bundle.warnings) == (sorted([*files, "lib-1.0.dist-info/METADATA"]), ())


def test_an_installed_project_keeps_its_credentials(project):
    files = {"acme-1.0.dist-info/direct_url.json": '{"dir_info": {}}', "acme/words.txt": ""}
    files |= dict.fromkeys(("acme/secrets.py", "acme/credentials.json"), "planted")
    install(project, "acme", "1.0", requires=["lib @ git+https://u:planted@git.example/lib"], extra_files=files)
    bundle = collect(project, {"job.py": "import acme"})
    assert "acme/words.txt" in list_paths(bundle)
    assert not any(b"planted" in content for content in bundle.contents.values())


@pytest.mark.git
def test_links_and_global_rules_count_in_another_users_repository(project, monkeypatch):
    git(project, "init")
    monkeypatch.setenv("GIT_TEST_ASSUME_DIFFERENT_OWNER", "1")
    (project / "private").symlink_to(project.parent / "vault")
    files = dict.fromkeys(("../vault/__init__.py", "app/__init__.py", "app/_conversion.py", "data/a/b.csv"), "")
    rules = {".gitignore": "private", "../config/git/ignore": "_conversion.py\ndata/"}
    bundle = collect(project, {"job.py": "import app, private", **files, **rules})
    assert list_paths(bundle) == ["app/__init__.py", "job.py"]
    with pytest.raises(ConfigurationError, match="data cannot be included, because Git ignores it"):
        collect(project, {}, "data")


def test_a_link_in_an_included_directory_needs_its_target_to_be_included(project):
    write_files(project, dict.fromkeys(("job.py", "data/v1/a.csv", "private/diary.txt"), ""))
    (project / "data/latest").symlink_to("v1")
    (project / "data/diary.txt").symlink_to("../private/diary.txt")
    sent = ["data/latest/a.csv", "data/v1/a.csv", "job.py"]
    assert list_paths(collect(project, {}, "data")) == sent
    assert list_paths(collect(project, {}, "data", "private")) == ["data/diary.txt", *sent, "private/diary.txt"]
