"""``swarm each``, on the local swarm and on a sandboxed worker."""

import gzip
import itertools
import os
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest

from harness.caller import SWARM, TYPED, read_files
from harness.code_swarm import is_stored
from harness.forked_launcher import run_forked
from harness.package_index import write_files
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import until
from swarm.client.local import LocalSettings, open_local
from tests.conda_environment import add_package

pytestmark = pytest.mark.slow

ODD_NAMES = ["a b", "it's", 'say "x"', "two\nlines", "-n", "$(touch ran)", "`touch ran`;*", "caf\udce9", "{}"]


@pytest.fixture(params=["local", pytest.param("worker", marks=pytest.mark.sandbox)])
def user(request, caller):
    if request.param == "worker":
        request.getfixturevalue("lab")
    return caller


#: These rules are the same in both places. CI uses the shared worker, because each local run starts its own.
in_either_place = pytest.mark.parametrize(
    "user",
    [pytest.param("local", marks=pytest.mark.exhaustive), pytest.param("worker", marks=pytest.mark.sandbox)],
    indirect=True,
)


@pytest.fixture(scope="module")
def local_root(tmp_path_factory):
    """Keep the root of a local swarm running, as another program would, and yield the variables that select it."""
    variables = {"XDG_DATA_HOME": str(tmp_path_factory.mktemp("each"))}
    with open_local(LocalSettings(), variables):
        yield variables


@pytest.fixture
def local_user(caller, local_root):
    """A user without a login, whose runs start only a worker."""
    caller.variables |= local_root
    return caller


def each(caller, *arguments, files=None, **variables):
    project = caller.directory / "project"
    project.mkdir(exist_ok=True)
    write_files(project, files or {})
    command = [str(SWARM), "each", *arguments]
    return run_forked(command, cwd=project, env=caller.variables | variables, typed=TYPED, timeout_s=caller.timeout_s)


def test_odd_names_give_the_right_outputs_in_order(user):
    project = user.directory / "project"
    contents = {name: os.urandom(size) for size, name in zip(range(0, 90_000, 3000), ODD_NAMES, strict=False)}
    project.mkdir()
    for name, content in contents.items():
        (project / name).write_bytes(content)

    done = each(user, "gzip {} && echo {#}", *ODD_NAMES, "--files", ".")

    assert (done.returncode, done.stdout.split()) == (0, list("123456789")), done.stderr
    assert set(os.listdir(project)) == {*ODD_NAMES, *(f"{name}.gz" for name in ODD_NAMES)}
    assert {name: gzip.decompress((project / f"{name}.gz").read_bytes()) for name in ODD_NAMES} == contents


def test_a_directory_keeps_its_modes_and_times(user):
    project = user.directory / "project"
    write_files(project, {"data/a": "a", "data/below/caf\udce9": "b"})
    for name, mode in {"data/a": 0o640, "data/below/caf\udce9": 0o444, "data/below": 0o750}.items():
        (project / name).chmod(mode)
        os.utime(project / name, (0, mode))

    done = each(user, "stat -c '%a %Y' {}/a {}/below/* {}/below", "data")

    assert done.stdout == f"640 {0o640}\n444 {0o444}\n750 {0o750}\n", done.stderr


def test_a_repeated_run_has_only_what_has_failed_or_changed(user):
    project = user.directory / "project"
    write_files(project, {"in/a": "1\n", "in/b": "bad\n", "in/c": "3\n", "in/d": "4\n", "ref/unit": "kg\n"})
    command = "echo >&2; if grep bad {} >&2; then exit 3; fi; cat {} ref/unit > out/{/}; od -An -N8 -tx8 /dev/urandom"
    arguments = [command, "in/a", "in/b", "in/c", "in/d", "--files", "out", "--read", "ref"]

    first = each(user, *arguments)
    write_files(project, {"in/b": "2\n", "in/c": "33\n"})
    (project / "out/d").unlink()
    second = each(user, *arguments)

    assert first.returncode == 4
    assert "failed: in/b: exit code 3\n  bad\n" in first.stderr
    assert second.returncode == 0, second.stderr
    assert (len(first.stdout.split()), len(second.stdout.split())) == (3, 4)
    assert set(first.stdout.split()) & set(second.stdout.split()) == {first.stdout.split()[0]}
    assert read_files(project / "out") == {"a": b"1\nkg\n", "b": b"2\nkg\n", "c": b"33\nkg\n", "d": b"4\nkg\n"}


def test_outputs_replace_nothing_and_are_not_lost_in_silence(user):
    project = user.directory / "project"
    scripts = {
        "first": "echo x > out/same",
        "second": "echo x > out/same",
        "existing": "echo x > out/mine",
        "own": "echo >> own",
        "stray": "echo x > stray.txt",
        "above": "echo x > ../output",
        "link": "ln -s /etc/hostname out/link",
        "slow": "sleep 1000",
    }
    write_files(project, {**scripts, "out/mine": "mine"})
    before = read_files(project)

    done = each(user, "sh {}", *scripts, "--files", "out", "--timeout", "3s", "--attempts", "1")

    assert done.returncode == 4
    assert read_files(project) == before | {"out/same": b"x\n"}
    for cause in (
        "written it too",
        "needs --overwrite",
        "is an input",
        "needs --files .",
        "outside the working directory",
        "not a regular",
        "--timeout",
    ):
        assert cause in done.stderr


def test_local_command_cannot_change_what_it_reads_and_notices_changes(local_user):
    project = local_user.directory / "project"
    write_files(local_user.directory, {"project/data/a": "a", "project/b": "b", "elsewhere/c": "1"})
    arguments = [f"cat data/a b {local_user.directory}/elsewhere/c; rm -f data/a; (echo >> b) 2>&-; : {{}}", "x"]
    arguments += ["--read", "data", "--read", "b"]

    first = each(local_user, *arguments)
    write_files(local_user.directory, {"elsewhere/c": "22"})
    second = each(local_user, *arguments)

    assert (first.stdout, second.stdout) == ("ab1", "ab22"), first.stderr
    assert [(project / name).read_text() for name in ("data/a", "b")] == ["a", "b"]


def test_local_command_notices_changes_in_a_directory_that_it_reads_in_place(local_user):
    write_files(local_user.directory, {"project/year=2020/a": "a", "year=2021/c": "1"})
    (local_user.directory / "project/out/year=2020").mkdir(parents=True)
    (local_user.directory / "year=2021/broken").symlink_to("missing")
    for name in ("up", "back"):
        (local_user.directory / "year=2021" / name).symlink_to(".")
    arguments = [f"grep -rh . {local_user.directory}/year=2021 > out/{{}}", "year=2020/a", "--files", "out"]

    first = each(local_user, *arguments)
    write_files(local_user.directory, {"year=2021/c": "22"})
    second = each(local_user, *arguments)

    assert (first.returncode, second.returncode) == (0, 0), first.stderr
    assert (local_user.directory / "project/out/year=2020/a").read_text() == "22\n"


def test_local_command_runs_again_with_another_helper_or_time_zone(local_user):
    tools = local_user.directory / "bin"
    write_files(tools, dict.fromkeys(["on_path", "absolute"], "#!/bin/sh\ndate -d @$1 +%H"))
    for tool in tools.iterdir():
        tool.chmod(0o755)
    write_files(local_user.directory, {"project/run.sh": f"echo $(on_path $1) $({tools}/absolute $1)"})
    path = f"{tools}:{local_user.variables['PATH']}"
    arguments = ["sh run.sh {} > {}.pem; cat {}.pem", "0", "--read", "run.sh", "--files", "."]

    runs = [each(local_user, *arguments, PATH=path, TZ=zone) for zone in ("UTC", "JST-9")]
    for name in ("on_path", "absolute"):
        write_files(tools, {name: "#!/bin/sh\necho changed"})
        runs.append(each(local_user, *arguments, PATH=path, TZ="JST-9"))

    assert [done.stdout for done in runs] == ["00 00\n", "09 09\n", "changed 09\n", "changed changed\n"], runs


def test_a_database_is_not_copied_without_its_log(local_user):
    (local_user.directory / "project").mkdir()
    (local_user.directory / "project/link.db").symlink_to("shop.db")
    with closing(sqlite3.connect(local_user.directory / "project/shop.db")) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (id)")
        refused = each(local_user, "grep -c orders {}", "link.db")
    done = each(local_user, "grep -c orders {}", "shop.db")

    assert (refused.returncode, "would lack the changes in shop.db-wal" in refused.stderr) == (2, True)
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


@in_either_place
def test_a_quoted_operator_is_text(user):
    write_files(user.directory, {"project/ref/a.csv": "1;x\n", "project/b.csv": "1;y\n"})

    done = each(user, "join -t ';' ref/a.csv {}", "b.csv", "--read", "ref")

    assert (done.returncode, done.stdout) == (0, "1;x;y\n"), done.stderr


def test_a_cycle_of_links_is_an_error(local_user):
    for name, other in itertools.permutations("abc", 2):
        (local_user.directory / "project/tree" / name).mkdir(parents=True, exist_ok=True)
        (local_user.directory / "project/tree" / name / other).symlink_to(f"../{other}")

    done = each(local_user, "ls {}", "tree", "--attempts", "1")

    assert (done.returncode, "links to a directory that contains it" in done.stderr) == (4, True), done.stderr


def test_a_forgotten_path_is_never_a_success(local_user):
    write_files(local_user.directory, {"project/patterns": "x", "project/data/a": "a"})

    named, hidden, target = (
        each(local_user, text, "x") for text in ("cat patterns {} | wc", "ls data | cat; :", "echo {} >out/a")
    )

    assert (named.returncode, "--read patterns" in named.stderr) == (2, True)
    assert (hidden.returncode, "--read data" in hidden.stderr) == (4, True)
    assert (target.returncode, "--files out" in target.stderr) == (2, True)


@in_either_place
def test_a_new_file_in_a_directory_of_the_users_needs_that_directory(user):
    (user.directory / "project/out").mkdir(parents=True)
    arguments = ["echo {} | sed s/a/b/ | tee out/{} | cat", "a"]

    forgotten = each(user, *arguments)
    named = each(user, *arguments, "--files", "out")

    assert (forgotten.returncode, "--files out" in forgotten.stderr) == (2, True)
    assert (named.returncode, read_files(user.directory / "project/out")) == (0, {"a": b"b\n"}), named.stderr


@in_either_place
def test_a_word_that_resembles_a_path_of_the_users_is_no_gap(user):
    write_files(user.directory / "project", {"data/other": "", "run/data/list": "data/a.csv\nnotes\n"})

    done = each(user, "cd {} && grep 'data/.*csv' data/list", "run")

    assert (done.returncode, done.stdout) == (0, "data/a.csv\n"), done.stderr


def test_an_output_far_above_the_working_directory_is_noticed(user):
    path = "../" * len((user.directory / "project").parents) + "lost"

    done = each(user, "sh {}", "run.sh", files={"run.sh": f"touch {path}"})

    assert (done.returncode, f"{path}: it is outside" in done.stderr) == (4, True), done.stderr


@in_either_place
def test_a_sibling_directory_is_not_the_working_directory(user):
    command = "d=../work; e=../files; cat $d/{} || cat $e/{}"

    done = each(user, command, "a", "--attempts", "1", files={"a": "text"})

    assert (done.returncode, done.stdout) == (4, ""), done.stderr


def test_a_command_runs_again_after_any_change_within_a_directory(local_user):
    start = "ln -s 2024 latest; ln -s 2024/value value; touch -d @0 */value; chmod 600 */value"
    outputs = {
        "ln -sfn 2025 latest": "2024 2025 latest value 20252024 600",
        "ln -sf 2025/value value": "2024 2025 latest value 20242025 600",
        "mv latest newest": "2024 2025 newest value 20242024 600",
        "mkdir empty": "2024 2025 empty latest value 20242024 600",
        "chmod 640 2024/value": "2024 2025 latest value 20242024 640",
    }
    inputs = [f"data{number}" for number in range(len(outputs))]
    for name in inputs:
        write_files(local_user.directory / "project" / name, {"2024/value": "2024", "2025/value": "2025"})

    def run_after(scripts):
        """Change each input with its own script."""
        for name, script in zip(inputs, scripts, strict=True):
            subprocess.run(["/bin/sh", "-c", script], cwd=local_user.directory / "project" / name, check=True)
        command = "cd {}; echo * $(cat *est/value value) $(stat -c %a 2024/value)"
        return each(local_user, command, *inputs).stdout.splitlines()

    assert run_after([start] * len(inputs)) == ["2024 2025 latest value 20242024 600"] * len(inputs)
    assert run_after(outputs) == list(outputs.values())


def test_a_command_runs_again_if_a_script_within_a_directory_reads_another_value(local_user):
    first = 'sh "$(dirname "$0")/second.sh" $1'
    files = {"lib/first.sh": first, "lib/second.sh": "echo $UNIT $1", "lib/other.sh": "echo $OTHER"}
    write_files(local_user.directory / "project", files)
    values = [("kg", "1"), ("lb", "1"), ("lb", "2")]

    runs = [
        each(local_user, "sh lib/first.sh {}", "3", "--read", "lib", UNIT=unit, OTHER=other) for unit, other in values
    ]

    assert [done.stdout for done in runs] == ["kg 3\n", "lb 3\n", "lb 3\n"]
    assert ["Unchanged" in done.stderr for done in runs] == [False, False, True]


def test_detached_job_is_saved_elsewhere_and_retried(caller, lab):
    add_package(caller.directory / "tools", "shout", {"bin/shout": "#!/bin/sh\ntr a-z A-Z"})
    script = "#!/bin/sh\ntest -e $1.ready || exit 5\nshout"
    write_files(caller.directory, {"project/run.sh": script, "project/a.txt": "a", "project/b.txt": "b" * 20_000})
    (caller.directory / "project/run.sh").chmod(0o755)
    (lab.granted / "a.ready").touch()
    command = f"./run.sh {lab.granted}/{{.}} < {{}} > out/{{}} && echo {{#}}"
    arguments = [command, "a.txt", "b.txt", "--files", "out", "--accept-gaps"]
    path = f"{caller.directory}/tools/bin:{caller.variables['PATH']}"

    job = each(caller, *arguments, "--detach", PATH=path).stdout.strip()
    again = each(caller, *arguments, PATH=path)
    shutil.rmtree(caller.directory / ".cache/task-swarm/each")
    first = caller.run(SWARM, "results", job, "--into", "saved")
    states = sorted((task.status, task.detail) for task in caller.client.tasks(job=next(caller.client.jobs()).id))
    (lab.granted / "b.ready").touch()
    caller.run(SWARM, "retry", job)
    second = caller.run(SWARM, "results", job, "--into", "saved")

    assert f"swarm results {job} --into ." in again.stderr
    assert f"{job} --into ." in caller.run(SWARM, "results", job).stderr
    assert (first.returncode, first.stdout) == (4, "1\n"), first.stderr
    assert states == [("completed", None), ("failed", "CommandFailed: exit code 5")]
    assert "failed: b.txt: exit code 5" in first.stderr
    assert f"swarm retry {job}" in first.stderr
    assert (second.returncode, second.stdout) == (0, "1\n2\n"), second.stderr
    assert read_files(caller.directory / "saved/out") == {"a.txt": b"A", "b.txt": b"B" * 20_000}


@pytest.mark.sandbox
def test_saving_says_why_a_job_waits_and_suggests_no_retry_once_it_is_cancelled(caller, lab):
    job = each(caller, "echo {}", "a", "--cores", "256", "--detach").stdout.strip()

    saving = caller.start(SWARM, "results", job, "--into", "saved")
    reason = next(line for line in saving.stderr if "no worker" in line)
    caller.run(SWARM, "cancel", job)
    rest = saving.stderr.read()

    assert "no worker is large enough for 256 cores" in reason
    assert (saving.wait(), "repeat swarm each" in rest, "swarm retry" in rest) == (4, True, False), rest


@pytest.mark.sandbox
def test_only_the_commands_that_succeed_are_paid(caller, scene, hardhat, tmp_path):
    scripts = {"good": "echo x > out/x", "bad": "exit 1", "stray": "echo x > stray.txt", "lost": "echo x > /tmp/lost"}
    with paying_on(hardhat, tmp_path) as paid:
        root = scene.root(*paid.options, "--p2p", "off")
        assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
        worker = scene.worker(root, "--p2p", "off", "--accept-code", "--processes", "1", name="alice")
        caller.variables |= {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}

        done = each(caller, "sh {}", *scripts, "--files", "out", "--reward", f"{REWARD}wei", files=scripts)

        assert (done.returncode, "3 of 4 commands failed" in done.stderr) == (4, True), done.stderr
        assert "failed: lost: /tmp/lost would stay on its worker" in done.stderr
        (job,) = root.api.call("GET", "/v1/jobs").ok()["items"]
        assert sorted(task["status"] for task in root.api.tasks_of(job["id"])) == ["completed", *["failed"] * 3]
        until(lambda: paid.ether(worker.address) == REWARD, "one reward")


def test_a_command_has_its_checkpoint(user):
    command = 'echo {} > "$SWARM_CHECKPOINT/state" && cat "$SWARM_CHECKPOINT/state"'

    done = each(user, command, "1", "--checkpoint", "--away", "2h")

    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


def test_a_program_that_workers_lack_is_reported_once_even_in_a_pipeline(caller, lab):
    write_files(caller.directory, {"bin/rare": "#!/bin/sh\necho", "project/run.sh": "rare | cat"})
    (caller.directory / "bin/rare").chmod(0o755)
    path = f"{caller.directory}/bin:{caller.variables['PATH']}"

    named = each(caller, "rare {} | cat", "1", "2", "3", "--attempts", "1", PATH=path)
    in_script = each(caller, "sh run.sh", "1", "--read", "run.sh", PATH=path)

    assert named.returncode == 4
    assert named.stderr.count("rare: not found") == named.stderr.count("Install the program") == 1
    assert (in_script.returncode, "its worker lacks rare" in in_script.stderr) == (4, True), in_script.stderr


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        (["cat {}", "notes.txt", "leak.txt"], "--read leak.txt"),
        (["cat {}", "planted-token-value"], "--env NAME"),
        (["echo $TZ", "1"], "--env TZ"),
        (["cat {} notes.txt", "1"], "--read notes.txt"),
        (["cat notes.txt {} | gzip > {}.gz", "1", "--files", "."], "--read notes.txt"),
        (["echo > {}.txt", "notes", "--files", "."], "add --overwrite"),
        (["echo --set=file=notes.txt {}", "1"], "--read notes.txt"),
        (["ls", "."], "find -type f"),
        (["./notes.txt", "1"], "chmod +x ./notes.txt"),
        (["echo > /tmp/{}.out", "1"], "use a relative path"),
        (["echo", "long " * 2000, "--detach"], "too long for --detach"),
        (["echo", "1", "--files", ".."], "within the working directory"),
        (["echo", "1", "2", "--reward", "2gwei", "--budget", "3gwei"], "raise --budget"),
    ],
)
def test_secrets_and_gaps_stop_a_run_before_it_has_a_job(caller, lab, arguments, remedy):
    with caller.record_jobs() as jobs:
        done = each(caller, *arguments, files={"notes.txt": "plain", "leak.txt": "planted-token-value"})

    assert (done.returncode, jobs) == (2, [])
    assert remedy in done.stderr
    assert not is_stored("planted-token-value", lab.root.data)


def test_dry_run_lists_the_commands_of_standard_input_and_sends_nothing(caller, lab):
    with caller.record_jobs() as jobs:
        done = each(caller, "gzip -k", "--dry-run", "--read", "ref", files={"typed": "12345", "ref": "123"})

    assert (done.stdout, jobs) == ("gzip -k typed\n", [])
    assert "1 input file (5 bytes)" in done.stderr
    assert "ref (3 bytes)" in done.stderr
