"""``swarm each``, on the local swarm and on a sandboxed worker."""

import gzip
import itertools
import os
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest

from harness.caller import SWARM, read_files
from harness.code_swarm import is_stored
from harness.package_index import write_files
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import until
from tests.conda_environment import add_package

pytestmark = pytest.mark.slow

ODD_NAMES = ["a b", "it's", 'say "x"', "two\nlines", "-n", "$(touch ran)", "`touch ran`;*", "caf\udce9", "{}"]


@pytest.fixture(params=["local", pytest.param("worker", marks=pytest.mark.sandbox)])
def user(request, caller):
    if request.param == "worker":
        request.getfixturevalue("lab")
    return caller


def each(caller, *arguments, **options):
    (caller.directory / "project").mkdir(exist_ok=True)
    return caller.run(SWARM, "each", *arguments, cwd="project", **options)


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


def test_local_command_cannot_change_what_it_reads_and_notices_changes(caller):
    project = caller.directory / "project"
    write_files(caller.directory, {"project/data/a": "a", "project/b": "b", "elsewhere/c": "1"})
    arguments = [f"cat data/a b {caller.directory}/elsewhere/c; rm -f data/a; (echo >> b) 2>&-; : {{}}", "x"]
    arguments += ["--read", "data", "--read", "b"]

    first = each(caller, *arguments)
    write_files(caller.directory, {"elsewhere/c": "22"})
    second = each(caller, *arguments)

    assert (first.stdout, second.stdout) == ("ab1", "ab22"), first.stderr
    assert [(project / name).read_text() for name in ("data/a", "b")] == ["a", "b"]


def test_local_command_notices_changes_in_a_directory_that_it_reads_in_place(caller):
    write_files(caller.directory, {"project/year=2020/a": "a", "year=2021/c": "1"})
    (caller.directory / "project/out/year=2020").mkdir(parents=True)
    (caller.directory / "year=2021/broken").symlink_to("missing")
    for name in ("up", "back"):
        (caller.directory / "year=2021" / name).symlink_to(".")
    arguments = [f"grep -rh . {caller.directory}/year=2021 > out/{{}}", "year=2020/a", "--files", "out"]

    first = each(caller, *arguments)
    write_files(caller.directory, {"year=2021/c": "22"})
    second = each(caller, *arguments)

    assert (first.returncode, second.returncode) == (0, 0), first.stderr
    assert (caller.directory / "project/out/year=2020/a").read_text() == "22\n"


@pytest.mark.parametrize("is_absolute", [False, True])
def test_local_command_runs_again_with_another_helper_or_time_zone(caller, is_absolute):
    name = f"{caller.directory}/bin/helper" if is_absolute else "helper"
    write_files(caller.directory, {"bin/helper": "#!/bin/sh\ndate -d @$1 +%H", "project/run.sh": f"{name} $1"})
    (caller.directory / "bin/helper").chmod(0o755)
    path = f"{caller.directory}/bin:{caller.variables['PATH']}"
    arguments = ["sh run.sh {} > {}.pem; cat {}.pem", "0", "--read", "run.sh", "--files", "."]

    runs = [each(caller, *arguments, PATH=path, TZ=zone) for zone in ("UTC", "JST-9")]
    write_files(caller.directory, {"bin/helper": "#!/bin/sh\necho changed"})
    runs.append(each(caller, *arguments, PATH=path, TZ="JST-9"))

    assert [done.stdout for done in runs] == ["00\n", "09\n", "changed\n"], runs[-1].stderr


def test_a_database_is_not_copied_without_its_log(caller):
    (caller.directory / "project").mkdir()
    (caller.directory / "project/link.db").symlink_to("shop.db")
    with closing(sqlite3.connect(caller.directory / "project/shop.db")) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (id)")
        refused = each(caller, "grep -c orders {}", "link.db")
    done = each(caller, "grep -c orders {}", "shop.db")

    assert (refused.returncode, "would lack the changes in shop.db-wal" in refused.stderr) == (2, True)
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


def test_a_quoted_operator_is_text_and_a_cycle_of_links_is_an_error(caller):
    write_files(caller.directory, {"project/ref/a.csv": "1;x\n", "project/b.csv": "1;y\n"})
    for name, other in itertools.permutations("abc", 2):
        (caller.directory / "project/tree" / name).mkdir(parents=True, exist_ok=True)
        (caller.directory / "project/tree" / name / other).symlink_to(f"../{other}")

    joined = each(caller, "join -t ';' ref/a.csv {}", "b.csv", "--read", "ref")
    cyclic = each(caller, "ls {}", "tree", "--attempts", "1")

    assert (joined.returncode, joined.stdout) == (0, "1;x;y\n"), joined.stderr
    assert (cyclic.returncode, "links to a directory that contains it" in cyclic.stderr) == (4, True), cyclic.stderr


def test_a_forgotten_path_is_never_a_success(caller):
    write_files(caller.directory, {"project/patterns": "x", "project/data/a": "a"})

    named, hidden, target = (
        each(caller, text, "x") for text in ("cat patterns {} | wc", "ls data | cat; :", "echo {} >out/a")
    )

    assert (named.returncode, "--read patterns" in named.stderr) == (2, True)
    assert (hidden.returncode, "--read data" in hidden.stderr) == (4, True)
    assert (target.returncode, "--files out" in target.stderr) == (2, True)


def test_a_new_file_in_a_directory_of_the_users_needs_that_directory(caller):
    (caller.directory / "project/out").mkdir(parents=True)
    arguments = ["echo {} | sed s/a/b/ | tee out/{} | cat", "a"]

    forgotten = each(caller, *arguments)
    named = each(caller, *arguments, "--files", "out")

    assert (forgotten.returncode, "--files out" in forgotten.stderr) == (2, True)
    assert (named.returncode, read_files(caller.directory / "project/out")) == (0, {"a": b"b\n"}), named.stderr


def test_a_word_that_resembles_a_path_of_the_users_is_no_gap(caller):
    write_files(caller.directory / "project", {"data/other": "", "run/data/list": "data/a.csv\nnotes\n"})

    done = each(caller, "cd {} && grep 'data/.*csv' data/list", "run")

    assert (done.returncode, done.stdout) == (0, "data/a.csv\n"), done.stderr


def test_an_output_far_above_the_working_directory_is_noticed(caller):
    path = "../" * len((caller.directory / "project").parents) + "lost"

    done = each(caller, "sh {}", "run.sh", files={"run.sh": f"touch {path}"})

    assert (done.returncode, f"{path}: it is outside" in done.stderr) == (4, True), done.stderr


@pytest.mark.parametrize("name", ["work", "files"])
def test_a_sibling_directory_is_not_the_working_directory(caller, name):
    done = each(caller, f"d=../{name}; cat $d/{{}}", "a", "--attempts", "1", files={"a": "text"})

    assert (done.returncode, done.stdout) == (4, ""), done.stderr


def test_a_command_runs_again_after_any_change_within_a_directory(caller):
    write_files(caller.directory, {f"project/data/{year}/value": year for year in ("2024", "2025")})
    data = caller.directory / "project/data"
    changes = [
        "ln -s 2024 latest; ln -s 2024/value value; touch -d @0 */value; chmod 600 2024/value",
        "ln -sfn 2025 latest",
        "ln -sf 2025/value value",
        "mv latest newest",
        "mkdir empty",
        "chmod 640 2024/value",
    ]

    def run_after(change):
        subprocess.run(["/bin/sh", "-c", f"chmod 600 2025/value; {change}"], cwd=data, check=True)
        return each(caller, "cd {}; echo * $(cat *est/value value) $(stat -c %a 2024/value)", "data").stdout

    assert list(map(run_after, changes)) == [
        "2024 2025 latest value 20242024 600\n",
        "2024 2025 latest value 20252024 600\n",
        "2024 2025 latest value 20252025 600\n",
        "2024 2025 newest value 20252025 600\n",
        "2024 2025 empty newest value 20252025 600\n",
        "2024 2025 empty newest value 20252025 640\n",
    ]


def test_a_command_runs_again_if_a_script_within_a_directory_reads_another_value(caller):
    first = 'sh "$(dirname "$0")/second.sh" $1'
    files = {"lib/first.sh": first, "lib/second.sh": "echo $UNIT $1", "lib/other.sh": "echo $OTHER"}
    write_files(caller.directory / "project", files)
    values = [("kg", "1"), ("lb", "1"), ("lb", "2")]

    runs = [each(caller, "sh lib/first.sh {}", "3", "--read", "lib", UNIT=unit, OTHER=other) for unit, other in values]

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
