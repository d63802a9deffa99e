"""An added host loses no data. All cases share one host and three runs."""

import json
import subprocess

import pytest

from harness.lab_hosts import open_lab
from harness.lab_hosts.caller import add_host, count_calls, create_caller

pytestmark = [pytest.mark.slow, pytest.mark.superuser, pytest.mark.xdist_group("guarded_files")]

IN_USE = "a process here has locked, or has open for writing"
GUESSED = "by times or owners that differ on workers"
#: The cause with which each call fails if it cannot move, and what the program then finds.
FIXED = {
    "second_function": ("", []),
    "open_database": (IN_USE, 5),
    "open_log": (IN_USE, ["", "log:call\nlog:program"]),
    "held_lock": (IN_USE, ["lock"]),
    "free_lock": ("", True),
    "harmless_removals": ("", "b.gz by-time c d f by-time/b\nb\nnew"),
    "mapped_file": ("", list("12345")),
    "private_directory": (
        "",
        {"in": "700", "in/group": "750", "copy": "700", "copy/group": "750", "group": "750", "sealed": "555"},
    ),
    "modes": ("", {"a": "644", "b": "644", "c": "640", "d": "755", "e": "644", "f": "664", "g": "775"}),
    "deleted_suffix": ("", "a\na"),
    "unnamed_file": ("", "data"),
    "server": ("", None),
    "own_interpreter": ("", "ran"),
    "index": ("", True),
    "remembered_directory": ("", ["a", "b", "c"]),
    "backup": ("", "copy/a copy/b in/b"),
    "old_files": ("", "./new.tmp"),
    "equal_files": ("", "a c"),
    "unpacked_archive": ("", "data"),
    "archived_files": ("", "in/a"),
    "paired_server": ("", None),
    "socket_server": ("", None),
    "own_size_limit": ("", 512),
    "locked_rows": ("", "3"),
    "read_directories": (GUESSED, 5),
    "read_files": (GUESSED, 5),
    "older_slot": (GUESSED, 5),
    "newest_file": (GUESSED, 5),
    "newest_directory": (GUESSED, 5),
    "newer_directory": (GUESSED, 5),
    "unknown_program": (GUESSED, 5),
    "recent_files": (GUESSED, 5),
    "found_owner": (GUESSED, 2),
    "compared_owner": (GUESSED, 2),
    "refused_link": ("it deletes out/refused_link/v1, although", "old"),
    "refused_input": ("it deletes out/refused_input/a, although", "a"),
    "unfinished_process": ("a process that was still writing", []),
    "unfinished_thread": ("did not join a thread", []),
    "full_disk": ("No space left on device", []),
    "background_job": ("left a job running in the background", []),
    "background_client": ("left a job running in the background", None),
    "size_limit": ("(ulimit -f)", []),
    "unreadable_process": ("a system call could not be examined", ["a"]),
}
#: The warning for each call that is applied although it may differ.
WARNED = {
    "hard_links": "hard links, which are copies on workers",
    "doubtful_slot": GUESSED,
    "opened_files": GUESSED,
    "flock_offsets": "changed before its result arrived",
    "lockf_offsets": "changed before its result arrived",
}
#: These have gaps, which also concern the later calls of their process.
ARCHIVES = ("archive", "tar_directory", "zip_directory")
#: The cause for which the host's attempt is refused, and the output of every call.
MOVABLE = {
    "database": (IN_USE, "1"),
    "mapped": (IN_USE, "a"),
    "locked": (IN_USE, "a"),
    "unread": ("a file that it has not read", ""),
    "readers": ("", "a"),
    "log": ("", ""),
    "gzip": ("", "a"),
    "rerun": ("", ""),
}


@pytest.fixture(scope="module")
def caller(tmp_path_factory, needs_netns, needs_sandbox, needs_sshd):
    directory = tmp_path_factory.mktemp("guarded")
    with open_lab(directory / "lab") as lab:
        host = lab.add_host("box", has_python=True, has_bubblewrap=True, cores=1, login_script="ulimit -f 1000000")
        mount = ["mount", "-t", "tmpfs", "-o", "size=400m", "small", "/var/tmp"]
        subprocess.run(["nsenter", f"--target={host.pid}", "--mount", "--root", *mount], check=True)
        caller = create_caller(directory, lab.variables, files=0)
        add_host(caller, "box")
        yield caller


def run_cases(caller, *arguments):
    notices = caller.directory.with_name("notices")
    done = caller.run("sh", "-c", 'exec swarm python --on box "$@" 2> "$0"', notices, *arguments)
    assert done.returncode == 0, notices.read_text()
    return dict(map(json.loads, done.stdout.splitlines())), " ".join(notices.read_text().split())


@pytest.fixture(scope="module")
def fixed(caller):
    cases, notices = run_cases(caller, "--no-local", "guarded.py", *WARNED, *FIXED, *ARCHIVES, "closed_directory")
    assert count_calls([notices])["box"] > len(FIXED), notices
    assert "ran here" not in notices
    return cases, notices


@pytest.fixture(scope="module")
def movable(caller):
    return run_cases(caller, "guarded_lanes.py", *MOVABLE)[0]


@pytest.mark.parametrize("case", FIXED)
def test_a_call_that_cannot_move_is_right_or_fails_without_a_change(fixed, case):
    cases, notices = fixed
    cause, expected = FIXED[case]
    outcome, found = cases[case]

    assert found == expected
    if cause:
        assert str(outcome).startswith("failed")
        assert cause in outcome
    else:
        assert outcome == ""
        assert f"out/{case}" not in notices


@pytest.mark.parametrize("case", WARNED)
def test_a_possible_difference_does_not_go_unnoticed(fixed, case):
    assert f"{WARNED[case]}: out/{case}/" in fixed[1]


@pytest.mark.parametrize("case", ARCHIVES)
def test_an_archive_with_the_times_of_the_hosts_directories_is_named(fixed, case):
    assert f"a directory's mode or times: out/{case}/in" in fixed[1]


def test_tar_sees_no_directory_change_while_it_is_fetched(fixed):
    assert fixed[0]["archive"] == ["", "54"]


def test_a_directory_that_a_call_has_closed_is_closed_here(fixed):
    assert fixed[0]["closed_directory"] == ["", {"a": "700", "a/key": "664", "b": "750"}]


def test_the_copy_of_a_private_directory_stays_private_with_named_paths(caller):
    cases, _ = run_cases(caller, "--no-local", "--files", "out/private_copies", "guarded.py", "private_copies")
    assert cases["private_copies"] == ["", ["700", "700", "700", "775"]]


@pytest.mark.parametrize("case", MOVABLE)
def test_a_call_runs_here_only_if_its_file_belongs_here(movable, case):
    cause, output = MOVABLE[case]
    outputs, was_helped, notice = movable[case]

    assert outputs == [output]
    assert was_helped == (not cause) == (not notice), notice
    assert cause in notice
