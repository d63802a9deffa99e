"""Which files count as secret, and the advice for calls that need them."""

import pytest

from harness.package_index import write_files
from swarm.apps.functions.privacy.files import check_file
from swarm.apps.programs import reasons
from swarm.apps.programs.files.rules import build_layout
from swarm.apps.programs.receiving.caches import find_cache
from swarm.apps.programs.receiving.withheld import describe_refused, describe_unshared
from swarm.content.environment import OWN_PYTHON, EnvironmentReport, Kind
from tests import invented_secrets


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.argv", ["main.py"])


def test_stores_of_passwords_are_told_from_ordinary_files(tmp_path):
    ordinary = dict.fromkeys(["passwords.py", "password_strength.csv", "keys.txt", "tokens/1.txt"], "1\n")
    ordinary["corpus.xml"] = "<token>state-of-the-art</token><password>${env.PASSWORD}</password>"
    ordinary["upload.sh"] = 'curl -u "maria:$PASSWORD" https://example.org'
    files = invented_secrets.FILES | ordinary | dict.fromkeys(["pgpass", "netrc.txt", "wg0.conf", "wp-config.php"], "1")
    files["init.sql"] = "CREATE USER app WITH PASSWORD 'Xk29fjQp7Lq';"
    files["fetch.sh"] = "curl -s -u maria:Xk29fjQp7Lr https://example.org"
    write_files(tmp_path, files)

    assert {name for name in files if check_file(tmp_path / name, {}) is None} == {*ordinary}


@pytest.mark.parametrize("name", ["vault.kdbx", "id_rsa", "passwords.txt", ".password-store/mail.gpg", ".git/HEAD"])
def test_no_advice_sends_a_key_or_a_password_store(tmp_path, name):
    write_files(tmp_path, {name: "sunflower"})
    gaps = [
        describe_refused(tmp_path / name, "it is hidden", build_layout(())),
        describe_unshared(tmp_path / name, build_layout([str(tmp_path)])),
        reasons.describe_difference(Kind.PATH, name),
    ]

    assert [gap for gap in gaps if gap.options or gap.needs_trust or "--" in gap.remedy] == []


def test_no_advice_shares_a_directory_that_has_a_password_store(tmp_path):
    write_files(tmp_path, {".scale": "2", "old/passwords.txt": "sunflower"})
    assert not describe_refused(tmp_path / ".scale", "it is hidden", build_layout(())).options


def test_a_withheld_file_is_shared_in_the_same_way_as_its_directory(tmp_path):
    write_files(tmp_path, {"in/.scale": "2", "out/.count": "2"})
    layout = build_layout([f"{tmp_path}/out"], [f"{tmp_path}/in"])

    assert describe_unshared(tmp_path / "in/.scale", layout).options == ("--read", "in/.scale")
    assert describe_unshared(tmp_path / "out/.count", layout).options == ("--files", "out/.count")


def test_a_password_store_is_no_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    write_files(tmp_path, {".password-store/mail.gpg": "sunflower"})
    assert find_cache(EnvironmentReport(OWN_PYTHON, ((Kind.CACHE, "~/.password-store/mail.gpg"),))) is None
