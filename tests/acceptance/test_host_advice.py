"""What added hosts inherit, and the verdict's advice. The tests run the commands that it prints."""

import json
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from harness.caller import SWARM
from harness.lab_hosts.caller import add_host, create_caller
from harness.package_index import write_files
from swarm.content.locales import LOCALE_VARIABLES
from swarm.system.process.xdg import locate_xdg_home
from tests import invented_secrets

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("ssh_hosts")]

#: Both machines have the first locale, and only the caller has the second.
COMMON_LOCALE = "en_US.UTF-8"
OWN_LOCALE = "en_ZZ.UTF-8"
BUILD = "9f86d081884c7d659a2feaa0c55ad015"
FILES = {".scale": "2", ".git/HEAD": "main", "example.py": '"""Log in with passwd="geheim$parole"."""\n', "out/a": ""}


def run(caller, line, **variables):
    """Run a command line as a user would paste it."""
    program, *arguments = shlex.split(line)
    done = caller.run(SWARM if program == "swarm" else program, *arguments, **variables)
    print(f"$ {line}\n{done.stderr}")
    assert done.returncode == 0
    return done


def read_advice(done):
    return done.stderr.splitlines()[-1].strip()


def read_prose(done):
    return " ".join(done.stderr.split())


@pytest.fixture(scope="module")
def caller(host_lab, tmp_path_factory, needs_locales):
    """Return a user who has added the host ``box``, as their first run has advised. The host may have a worker."""
    directory = tmp_path_factory.mktemp("advice")
    host = host_lab.hosts["box"]
    subprocess.run(["localedef", "-i", "en_US", "-f", "UTF-8", directory / COMMON_LOCALE], check=True)
    shutil.copytree(directory / COMMON_LOCALE, host.path(f"/usr/lib/locale/{COMMON_LOCALE}"), dirs_exist_ok=True)
    (directory / OWN_LOCALE).symlink_to(COMMON_LOCALE)
    caller = create_caller(directory, {**host_lab.variables, "LOCPATH": str(directory), "BUILD": BUILD}, files=2)
    caller.variables = {name: value for name, value in caller.variables.items() if name not in LOCALE_VARIABLES}
    shutil.copytree(Path(__file__).parent / "programs/advice", caller.directory, dirs_exist_ok=True)
    write_files(caller.directory, FILES)
    caller.forks = True

    advice = read_advice(run(caller, "swarm python --on box paced.py read"))
    assert advice == "swarm hosts add box"
    run(caller, f"{advice} --yes")
    return caller


def test_a_host_that_is_awaited_gets_the_locale_and_no_secret(host_lab, caller, tmp_path):
    write_files(tmp_path / "documents", {**invented_secrets.FILES, "login": "sunflower\n", "notes.txt": "tea\n"})
    (tmp_path / "documents/login").chmod(0o600)
    recorder = f'#!/bin/bash\nexec {host_lab.directory}/bin/ssh "$@" < <(tee -a {tmp_path}/sent)\n'
    write_files(tmp_path, {"bin/ssh": recorder})
    (tmp_path / "bin/ssh").chmod(0o755)
    variables = {**invented_secrets.VARIABLES, "REGION": "eu-west-1", "LANG": COMMON_LOCALE, "HOME": str(tmp_path)}
    variables.update(PATH=f"{tmp_path}/bin:{caller.variables['PATH']}", XDG_CACHE_HOME=str(locate_xdg_home("cache")))

    advice = read_advice(run(caller, "swarm python --on box inherit.py", **variables))
    done = run(caller, advice.replace("--no-local", "--no-local --accept-gaps"), **variables)  # it looks for secrets

    assert "1 call ran on box." in done.stderr
    sent = (tmp_path / "sent").read_bytes()
    assert b"eu-west-1" in sent
    assert [name for name, value in invented_secrets.VARIABLES.items() if value.encode() in sent] == []
    found = json.loads(done.stdout)
    assert (found["order"], found["files"]) == (["apple", "Banana"], ["notes.txt"])
    assert {"REGION", *invented_secrets.VARIABLES}.intersection(found["variables"]) == {"REGION"}
    assert "DIRENV_DIFF" in done.stderr
    assert "--read" not in done.stderr
    assert "--files" not in done.stderr

    listing = run(caller, "swarm python --dry-run --on box inherit.py", **variables).stdout
    going, staying = listing.split("Secrets stay here")
    assert "REGION" in going
    assert "DIRENV_DIFF" in staying
    assert "DIRENV_DIFF" not in going


def test_one_command_supplies_a_variable_a_withheld_file_and_the_network(caller):
    values = [f"variable {BUILD}", "hidden 2", "network connected"]

    first = run(caller, "swarm python --on box paced.py variable hidden network sort", LANG=OWN_LOCALE)
    assert first.stdout.splitlines() == [f"{value} stayed" for value in (*values, "sort apple")]
    assert f"it uses the locale {OWN_LOCALE}, which its host lacks" in read_prose(first)
    assert "LC_ALL=C.UTF-8" in first.stderr

    second = run(caller, read_advice(first), LANG=OWN_LOCALE, LC_ALL="C.UTF-8")
    assert second.stdout.splitlines() == [f"{value} helped" for value in (*values, "sort Banana")]


def test_one_command_corrects_the_named_paths(caller):
    first = run(caller, "swarm python --on box --read data/00.txt paced.py read write")
    assert first.stdout.splitlines() == ["read line 1 stayed", "write 3 stayed"]

    assert run(caller, read_advice(first)).stdout.splitlines() == ["read line 1 helped", "write 3 helped"]


def test_the_command_that_shares_a_hidden_setting_keeps_the_other_files(caller, tmp_path):
    write_files(tmp_path, {".scalerc": "2"})
    variables = {"HOME": str(tmp_path), "XDG_CACHE_HOME": str(locate_xdg_home("cache"))}

    first = run(caller, "swarm python --on box paced.py setting", **variables)
    assert first.stdout == "setting 2line 1 stayed\n"

    assert run(caller, read_advice(first), **variables).stdout == "setting 2line 1 helped\n"


def test_the_advice_shares_a_listed_directory_and_then_its_withheld_file(caller):
    first = run(caller, "swarm python --on box --read data paced.py listing")
    assert first.stdout == "listing True stayed\n"

    second = run(caller, read_advice(first))
    assert second.stdout == "listing True stayed\n"  # on the host, the listing would lack that file
    assert "example.py: it has a value for passwd" in second.stderr

    assert run(caller, read_advice(second)).stdout == "listing True helped\n"


def test_a_program_with_one_call_for_each_process_is_told_how_to_use_a_larger_host(host_lab, caller):
    host_lab.add_host("large", has_python=True, has_bubblewrap=True, cores=3)

    first = run(caller, "swarm python --on large one_each.py")
    assert "raise its own option for processes to 3" in read_prose(first)

    assert "3 calls ran on large." in run(caller, f"{read_advice(first)} --processes 3").stderr


def test_the_command_that_tests_a_connection_shows_its_error(caller):
    write_files(caller.directory, {"closed.sh": "echo closed for maintenance >&2; exit 1"})

    first = run(caller, "swarm python --on 'sh closed.sh' one_each.py")

    assert "To test the connection" in first.stderr
    assert caller.run(*shlex.split(read_advice(first))).stderr == "closed for maintenance\n"


def test_calls_that_need_neither_a_withheld_file_nor_a_missing_locale_get_help(caller):
    done = run(caller, "swarm python --on box paced.py mostly_public compress", LANG=OWN_LOCALE)

    assert done.stdout.splitlines() == ["mostly_public True helped", "compress 20 helped"]
    assert "example.py: it has a value for passwd" in done.stderr
    assert "--files" not in done.stderr


def test_a_run_says_when_no_command_can_help(caller):
    done = run(caller, "swarm python --on box paced.py link git")

    assert done.stdout.splitlines() == ["link None stayed", "git main stayed"]
    assert "No option lets hosts return all such files" in read_prose(done)
    assert "That stays private." in done.stderr
    assert "--read" not in done.stderr
    assert done.stderr.count("out/link") == 1


def test_without_user_namespaces_the_advice_is_for_the_administrator(caller):
    add_host(caller, "strict")

    early = run(caller, "swarm python --on strict -c 'import multiprocessing as m; m.Pool(2).apply(abs, [1])'")
    refused = run(caller, "swarm python --on strict paced.py absolute")

    assert refused.stdout == "absolute line 1 stayed\n"
    for done in (early, refused):
        assert "sudo sysctl" in done.stderr
        assert "--no-local" not in done.stderr
