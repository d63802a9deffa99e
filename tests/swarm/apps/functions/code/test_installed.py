"""The files and variables that travel as they are installed."""

import os

import attrs
import pytest

from harness.package_index import write_files
from swarm.apps.functions.code.conda import CondaEnvironment, find_environment
from swarm.apps.functions.code.installed import Installed
from swarm.apps.functions.conda_packages import list_versions
from swarm.apps.functions.distributions import Distribution
from swarm.apps.functions.privacy.known import INITIAL_VARIABLES
from swarm.errors import ConfigurationError
from tests.conda_environment import COMPILED, SITE, add_package, install_compiled
from tests.swarm.apps.functions.code.projects import collect


def install(site, **options):
    install_compiled(site, "fast", **options)
    return Installed(distributions=frozenset([Distribution("fast", "1.0", site / "fast-1.0.dist-info")]))


def test_a_wheel_from_a_file_keeps_its_keys_here(tmp_path):
    private = ("fast/.env", "fast/id_rsa", "fast/.secrets/database.txt")
    installed = install(tmp_path / SITE, extra_files=dict.fromkeys((*private, "fast/.libs/libm.so.6"), "x"))
    write_files(tmp_path / SITE, {"fast-1.0.dist-info/direct_url.json": '{"url": "file:///a.whl", "archive_info": {}}'})

    sent = {os.path.relpath(path, tmp_path / SITE) for path in installed.paths if ".dist-info" not in path}

    assert sent == {"fast/__init__.py", f"fast/{COMPILED.name}", "fast/.libs/libm.so.6"}
    assert set(installed.list_secret_files()) == {tmp_path / SITE / path for path in private}


def test_a_package_below_lib64_keeps_that_path(tmp_path):
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib64").symlink_to("lib")
    site = tmp_path / SITE.replace("lib/", "lib64/")

    installed = install(site)

    assert installed.mounts == (str(site),)
    assert installed.list_variables() == {"PYTHONPATH": str(site)}
    assert f"{site}/fast/__init__.py" in installed.paths


@pytest.mark.parametrize(("directory", "is_in_use"), [("bin", True), ("sbin/", True), ("condabin", False)])
def test_sending_and_resuming_agree_on_the_environments_in_use(tmp_path, monkeypatch, directory, is_in_use):
    add_package(tmp_path, "aligner", {"bin/align": ""})
    monkeypatch.setenv("PATH", f"{tmp_path}/{directory}")

    assert (find_environment(f"{tmp_path}/bin/align") is not None) == is_in_use
    assert list_versions().get("aligner of conda") == ("1.0-0" if is_in_use else None)


def test_path_keeps_its_order_and_a_hidden_program_is_named(tmp_path, monkeypatch):
    add_package(tmp_path / "env", "tools", {"bin/align": "", "bin/index": ""})
    add_package(tmp_path / "home", "wrapper", {"bin/align": ""})
    monkeypatch.setenv("PATH", f"{tmp_path}/home/bin:/usr/bin:{tmp_path}/env/bin")

    installed = Installed(frozenset([CondaEnvironment(f"{tmp_path}/env")]))

    assert installed.list_programs() == ("/usr/bin", f"{tmp_path}/env/bin")
    assert installed.list_shadowed() == [f"{tmp_path}/home/bin/align"]


@pytest.mark.parametrize(
    ("initial", "current", "is_sent"),
    [
        ("{}/share/proj", "{}/share/proj", True),
        ("file://{}/catalog file:///etc/catalog", "file://{}/catalog file:///etc/catalog", True),
        ("{}/share/proj", None, False),
        ("{}/seat:9f8a7b6c5d4e3f2a1b0c9d8e", "{}/seat:9f8a7b6c5d4e3f2a1b0c9d8e", False),
    ],
)
def test_a_variable_of_activation_stays_if_it_was_removed_or_may_be_secret(
    tmp_path, monkeypatch, initial, current, is_sent
):
    add_package(tmp_path, "tool", {"etc/conda/activate.d/tool.sh": "export TOOL_DATA=x"})
    monkeypatch.setitem(INITIAL_VARIABLES, "TOOL_DATA", initial.format(tmp_path))
    if current is not None:
        monkeypatch.setenv("TOOL_DATA", current.format(tmp_path))

    assert ("TOOL_DATA" in Installed(frozenset([CondaEnvironment(str(tmp_path))])).list_variables()) == is_sent


@pytest.mark.usefixtures("index")
def test_only_a_trusted_workers_report_adds_a_private_package(project, tmp_path):
    environment = CondaEnvironment(f"{tmp_path}/env")
    add_package(tmp_path / "env", "mafft", {"bin/mafft": ""})
    bundle = attrs.evolve(collect(project, {"job.py": ""}), may_copy=True)
    assert environment.name in bundle.add_optional([environment]).package_names

    add_package(tmp_path / "env", "assay", {"bin/assay": ""}, channel="our-lab")
    os.utime(tmp_path / "env/conda-meta", ns=(1, 1))  # both changes may fall within one tick of the clock

    with pytest.raises(ConfigurationError, match="assay may be private"):
        bundle.add_optional([environment])
    assert environment.name in attrs.evolve(bundle, trusts_workers=True).add_optional([environment]).package_names


def test_a_secret_that_was_added_to_a_file_of_a_package_stays(tmp_path):
    key = "-----BEGIN EC " + "PRIVATE KEY-----\n" + "A" * 64
    add_package(tmp_path, "client", {"etc/client.ini": "", "etc/other.ini": "", "share/sample.pem": key})
    for name, text in (("client.ini", key), ("other.ini", "verbose = 1")):
        (tmp_path / "etc" / name).write_text(text)
        os.utime(tmp_path / "etc" / name, (2**32, 2**32))

    installed = Installed(frozenset([CondaEnvironment(str(tmp_path))]))

    assert installed.paths == {f"{tmp_path}/{path}" for path in ("conda-meta", "etc/other.ini", "share/sample.pem")}
    assert installed.list_secret_files() == {tmp_path / "etc/client.ini": "it looks like a key"}
