"""``swarm each`` without a login and without ``--files``."""

import os
import signal

import pytest

from harness.caller import SWARM, read_files
from harness.forked_launcher import run_forked
from harness.package_index import write_files
from harness.scene import until
from tests.acceptance.test_each import each

pytestmark = pytest.mark.slow


def test_commands_change_the_real_files_and_run_again(caller):
    line = "cat {} >> all; sed -i s/a/aa/ {}; rm -f {.}.tmp; (sleep 0.1; grep -c a *.txt > {.}.late) &> /dev/null &"

    runs = [each(caller, line, "a.txt", files=files) for files in ({"a.txt": "a\n", "a.tmp": ""}, {})]

    assert [(done.returncode, done.stderr) for done in runs] == [(0, "")] * 2
    assert read_files(caller.directory / "project") == {"a.txt": b"aaa\n", "all": b"a\naa\n", "a.late": b"1\n"}


def test_a_repeated_run_completes_a_failed_one_and_prints_everything(caller):
    line = "echo {} >> log; cat {}; head -c 100000 /dev/zero; ! grep -q bad {}"
    inputs = {"a": "1", "b": "bad", "c": "3"}

    first = each(caller, line, *inputs, "-j1", files=inputs)
    second = each(caller, line, *inputs, "-j1", files={"b": "2", "c": "33"})

    assert (first.returncode, first.stdout.replace("\0", ""), len(first.stdout)) == (4, "1bad3", 300_005)
    assert (second.returncode, second.stdout.replace("\0", ""), len(second.stdout)) == (0, "1233", 300_004)
    assert (caller.directory / "project/log").read_text().split() == list("abcbc")


def test_a_long_error_output_is_printed_whole(caller):
    done = each(caller, "{ echo {}; head -c 11000000 /dev/zero; } >&2", "a", "b")

    assert (done.returncode, done.stderr.replace("\0", ""), len(done.stderr)) == (0, "a\nb\n", 22_000_004)


def test_a_command_that_has_failed_since_its_success_is_not_skipped(caller):
    line = "echo {} >> log; [[ {} = a && $(wc -l < log) != 3 ]]"

    runs = [each(caller, line, *inputs, "-j1") for inputs in (["a", "b"], ["a", "--force"], ["a", "b"])]

    assert [done.returncode for done in runs] == [4, 4, 4]
    assert (caller.directory / "project/log").read_text().split() == list("abaab")


def test_a_new_input_with_an_earlier_name_is_not_skipped(caller):
    first = each(caller, "grep x {} && rm {}", "a", "b", files={"a": "x1\n", "b": ""})
    second = each(caller, "grep x {} && rm {}", "a", "b", files={"a": "x2\n"})

    assert (first.stdout, second.stdout) == ("x1\n", "x2\n")


def test_an_interruption_stops_the_commands_and_keeps_their_checkpoints(caller):
    project = caller.directory / "project"
    project.mkdir()
    line = "echo {} >> log; cd $SWARM_CHECKPOINT; [[ {} = a || -e state ]] || { touch state ~/started; sleep 1000; }"
    arguments = [line, "a", "b", "-j1", "--checkpoint"]
    process = caller.start(SWARM, "each", *arguments, cwd="project")
    until((caller.directory / "started").exists, "the second command")

    process.send_signal(signal.SIGTERM)
    process.communicate()
    done = each(caller, *arguments)

    assert (done.returncode, (project / "log").read_text()) == (0, "a\nb\nb\n"), done.stderr


def test_force_discards_a_checkpoint(caller):
    (caller.directory / "project").mkdir()
    line = "ls $SWARM_CHECKPOINT; : {}; touch $SWARM_CHECKPOINT/state; ! mkdir started || sleep 1000"
    process = caller.start(SWARM, "each", line, "a", "--checkpoint", cwd="project")
    until((caller.directory / "project/started").exists, "the command")

    process.send_signal(signal.SIGTERM)
    process.communicate()
    done = each(caller, line, "a", "--checkpoint", "--force")

    assert (done.returncode, done.stdout) == (0, ""), done.stderr


def test_a_command_has_its_attempts_its_timeout_and_its_threads(caller):
    line = "echo $OMP_NUM_THREADS ${CUDA_VISIBLE_DEVICES-all} >> {}; [[ {} = slow ]] && sleep 1000"

    done = each(caller, line, "slow", "bad", "--attempts", "2", "--timeout", "1s", "--cores", "2", "-j4")

    assert ("slow: it exceeded --timeout" in done.stderr, "bad: exit code 1" in done.stderr) == (True, True)
    assert read_files(caller.directory / "project") == dict.fromkeys(("slow", "bad"), b"2 all\n2 all\n")


def test_a_list_from_windows_gives_the_same_names(caller):
    command = [str(SWARM), "each", "touch {}.out"]
    (caller.directory / "project").mkdir()

    done = run_forked(
        command, cwd=caller.directory / "project", env=caller.variables, typed="\ufeffs1\r\ns2\r\n", timeout_s=60
    )

    assert (done.returncode, sorted(os.listdir(caller.directory / "project"))) == (0, ["s1.out", "s2.out"])


@pytest.mark.parametrize(
    ("inputs", "error"),
    [(["*.gzz"], "no file matches"), (["a.txt", "b.txt"], "b.txt does not exist"), (["::::", "a.txt"], "no separator")],
)
def test_mistyped_inputs_are_refused(caller, inputs, error):
    write_files(caller.directory, {"project/a.txt": ""})

    done = each(caller, "touch ran; : {}", *inputs)

    assert (done.returncode, error in done.stderr, os.listdir(caller.directory / "project")) == (2, True, ["a.txt"])
