"""An added host loses no data. All cases share one host and three runs."""

import json
import subprocess

import pytest

from harness.lab_hosts.caller import add_host, count_calls, create_caller

pytestmark = [pytest.mark.slow, pytest.mark.superuser, pytest.mark.xdist_group("ssh_hosts")]

IN_USE = "a process here has locked, or has open for writing"
UNNAMED = "an existing file that its arguments do not name"
STATUS = "a directory's mode or times"
#: The cause with which each call fails if it cannot move, and what the program then finds.
FIXED = {
    "second_function": ("", []),
    "open_database": (IN_USE, 5),
    "open_log": (IN_USE, ["", "log:call\nlog:program"]),
    "held_lock": (IN_USE, ["lock"]),
    "free_lock": ("", True),
    "named_files": ("", "b.gz c d e\nb\nnew"),
    "late_files": ("", ["pool", "timer"]),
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
    "unpacked_archive": ("", "data"),
    "archived_files": ("", "in/a"),
    "paired_server": ("", None),
    "socket_server": ("", None),
    "own_size_limit": ("", 512),
    "appended_record": (UNNAMED, "start"),
    "doubtful_slot": (UNNAMED, "old\nold"),
    "opened_files": (UNNAMED, "data"),
    "hard_links": ("hard links, which are copies on workers", None),
    "archive": (STATUS, None),
    "tar_directory": (STATUS, None),
    "zip_directory": (STATUS, None),
    "read_directories": (UNNAMED, 5),
    "read_files": (UNNAMED, 5),
    "older_slot": (STATUS, 5),
    "newest_file": (STATUS, 5),
    "newest_directory": (STATUS, 5),
    "newer_directory": (STATUS, 5),
    "unknown_program": (UNNAMED, 5),
    "recent_files": (STATUS, 5),
    "found_owner": (STATUS, 2),
    "compared_owner": (STATUS, 2),
    "refused_link": ("a file that added hosts do not get", "old"),
    "refused_input": ("a file that added hosts do not get", "a"),
    "unfinished_process": ("a process that was still writing", []),
    "unfinished_thread": ("did not join a thread", []),
    "full_disk": ("No space left on device", []),
    "background_job": ("left a job running in the background", []),
    "background_client": ("left a job running in the background", None),
    "size_limit": ("(ulimit -f)", []),
    "unreadable_process": ("a system call could not be examined", ["a"]),
}
#: The cause for which the host's attempt is refused, and the output of every call.
MOVABLE = {
    "database": (IN_USE, "1"),
    "mapped": (IN_USE, "a"),
    "locked": (IN_USE, "a"),
    "unread": (UNNAMED, ""),
    "readers": ("", "a"),
    "append": (UNNAMED, ""),
    "gzip": ("", "a"),
    "rerun": ("", ""),
}


@pytest.fixture(scope="session")
def caller(tmp_path_factory, host_lab):
    host = host_lab.add_host("small", has_python=True, has_bubblewrap=True, cores=1, login_script="ulimit -f 1000000")
    mount = ["mount", "-t", "tmpfs", "-o", "size=400m", "small", "/var/tmp"]
    subprocess.run(["nsenter", f"--target={host.pid}", "--mount", "--root", *mount], check=True)
    caller = create_caller(tmp_path_factory.mktemp("guarded"), host_lab.variables, files=0)
    caller.forks = True
    add_host(caller, "small")
    return caller


def run_cases(caller, *arguments):
    done = caller.run_swarm("--on", "small", *arguments)
    assert done.returncode == 0, done.stderr
    return dict(map(json.loads, done.stdout.splitlines())), " ".join(done.stderr.split())


@pytest.fixture(scope="module")
def fixed(caller):
    cases, notices = run_cases(caller, "--no-local", "guarded.py", *FIXED)
    assert count_calls([notices])["small"] > len(FIXED), notices
    assert "ran here" not in notices
    return cases, notices


@pytest.fixture(scope="module")
def movable(caller):
    notices = caller.directory.with_name("notices")  # the program reads these while it runs
    done = caller.run("sh", "-c", 'exec swarm python --on small guarded_lanes.py "$@" 2> "$0"', notices, *MOVABLE)
    assert done.returncode == 0, notices.read_text()
    return dict(map(json.loads, done.stdout.splitlines()))


@pytest.mark.parametrize("case", FIXED)
def test_a_call_that_cannot_move_is_right_or_fails_without_a_change(fixed, case):
    cases, notices = fixed
    cause, expected = FIXED[case]
    outcome, found = cases[case]

    assert found == expected, outcome
    if cause:
        assert str(outcome).startswith("failed")
        assert cause in outcome
    else:
        assert outcome == ""
        assert f"out/{case}" not in notices


def test_a_directory_that_a_call_has_closed_is_closed_here(caller):
    cases, _ = run_cases(caller, "--no-local", "--accept-gaps", "guarded.py", "closed_directory")
    assert cases["closed_directory"] == ["", {"a": "700", "a/key": "664", "b": "750"}]


def test_the_copy_of_a_private_directory_stays_private_with_named_paths(caller):
    cases, _ = run_cases(
        caller, "--no-local", "--accept-gaps", "--files", "out/private_copies", "guarded.py", "private_copies"
    )
    assert cases["private_copies"] == ["", ["700", "700", "700", "775"]]


@pytest.mark.parametrize("case", MOVABLE)
def test_a_call_runs_here_only_if_its_file_belongs_here(movable, case):
    cause, output = MOVABLE[case]
    outputs, was_helped, notice = movable[case]

    assert outputs == [output]
    assert was_helped == (not cause) == (not notice), notice
    assert cause in notice
