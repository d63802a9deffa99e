"""``swarm each`` with directories of the commands' own, on the local swarm and on a sandboxed worker."""

import gzip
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

    done = each(user, "gzip -k {} && echo {#}", *ODD_NAMES, "--files", ".")

    assert (done.returncode, done.stdout.split()) == (0, list("123456789")), done.stderr
    assert set(os.listdir(project)) == {*ODD_NAMES, *(f"{name}.gz" for name in ODD_NAMES)}
    assert {name: gzip.decompress((project / f"{name}.gz").read_bytes()) for name in ODD_NAMES} == contents


def test_a_directory_keeps_its_modes_and_times(user):
    project = user.directory / "project"
    write_files(project, {"data/a": "a", "data/below/caf\udce9": "b"})
    for name, mode in {"data/a": 0o640, "data/below/caf\udce9": 0o444, "data/below": 0o750}.items():
        (project / name).chmod(mode)
        os.utime(project / name, (0, mode))

    done = each(user, "stat -c '%a %Y' {}/a {}/below/* {}/below", "data", "--files", "out")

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
    assert "failed: in/b: exit code 3\n  \n  bad\n" in first.stderr
    assert second.returncode == 0, second.stderr
    assert (len(first.stdout.split()), len(second.stdout.split())) == (3, 4)
    assert set(first.stdout.split()) & set(second.stdout.split()) == {first.stdout.split()[0]}
    assert read_files(project / "out") == {"a": b"1\nkg\n", "b": b"2\nkg\n", "c": b"33\nkg\n", "d": b"4\nkg\n"}


def test_outputs_replace_nothing_and_are_not_lost_in_silence(user):
    project = user.directory / "project"
    scripts = {
        "first": "echo x >> out/same",
        "second": "echo x >> out/same",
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
        "add to out/same too",
        "cannot replace out/mine; add --overwrite",
        "cannot return own: add --files .",
        "cannot return stray.txt: add --files .",
        "failed: above: ",
        "not a relative link",
        "--timeout",
    ):
        assert cause in done.stderr


def test_local_command_cannot_change_what_it_reads_and_notices_changes(local_user):
    project = local_user.directory / "project"
    write_files(local_user.directory, {"project/data/a": "a", "project/b": "b", "words": "1"})
    arguments = ["cat data/a b ~/words; rm -f data/a; echo >> b; : {}", "x", "y", "--read", "data", "-j1"]
    arguments += ["--files", "out", "--accept-gaps"]

    runs = [each(local_user, *arguments), each(local_user, *arguments)]
    write_files(local_user.directory, {"words": "22"})
    runs.append(each(local_user, *arguments))

    assert [done.stdout for done in runs] == ["ab1ab1", "ab1ab1", "ab22ab22"], runs
    assert ["Unchanged" in done.stderr for done in runs] == [False, True, False]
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


def test_an_unverifiable_success_is_forgotten_when_its_command_runs_again(local_user):
    line = "echo {} >> ~/log; [[ {} = a && $(wc -l < ~/log) != 3 ]]"

    for inputs in (["a", "b"], ["a", "--force"], ["a", "b"]):
        each(local_user, line, *inputs, "-j1", "--files", "out")

    assert (local_user.directory / "log").read_text().split() == list("abaab")


def test_a_database_is_not_copied_without_its_log(local_user):
    (local_user.directory / "project").mkdir()
    (local_user.directory / "project/link.db").symlink_to("shop.db")
    with closing(sqlite3.connect(local_user.directory / "project/shop.db")) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (id)")
        refused = each(local_user, "grep -c orders {}", "link.db", "--files", "out")
        accepted = each(local_user, "cmp {} shop.db && head -c 6 {}", "link.db", "--files", "out", "--accept-gaps")
    done = each(local_user, "grep -c orders {}", "shop.db", "--files", "out")

    assert (refused.returncode, "would lack the changes in shop.db-wal" in refused.stderr) == (4, True)
    assert (accepted.returncode, accepted.stdout) == (0, "SQLite"), accepted.stderr
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


@in_either_place
def test_a_copy_of_a_directory_has_its_links_and_its_gitignore(user):
    project = user.directory / "project"
    write_files(project, {"tree/lib/a.so.1": "x", "tree/.gitignore": "*.o"})
    (project / "tree/lib/a.so").symlink_to("a.so.1")
    (project / "tree/latest").symlink_to("lib")

    done = each(user, "mkdir out/new && cp -a {}/. out/new && find out/new -type l | sort", "tree", "--files", "out")

    assert (done.returncode, done.stdout.split()) == (0, ["out/new/latest", "out/new/lib/a.so"]), done.stderr
    assert read_files(project / "out/new") == read_files(project / "tree")


@pytest.mark.sandbox
def test_a_pattern_matches_the_inputs_too_and_never_sends_a_secret(caller, lab):
    files = {f"s_{name}.txt": "x\n" for name in "abc"} | {"s_c.token": "planted-token-value"}
    line = {"BASH_FUNC_count%%": "() { wc -l; }"}

    done = each(caller, "cat s_*.txt | count; : {}", *list(files)[:3], "--read", "{.}.*", "-j1", files=files, **line)

    assert (done.returncode, done.stdout) == (0, "3\n3\n3\n"), done.stderr
    assert not is_stored("planted-token-value", lab.worker.data)


@pytest.mark.sandbox
def test_earlier_outputs_are_seen_by_a_guard_and_are_never_left_in_silence(caller, lab):
    line = "[ -e out/{}.kept ] || cp {} out/{}.kept; rm -f out/{}.a?; split -l1 {} out/{}."
    arguments = [line, "a", "--files", "out", "--overwrite"]

    first = each(caller, *arguments, files={"a": "1\n2\n", "out/a.kept": "mine"})
    second = each(caller, *arguments, files={"a": "3\n"})

    assert (first.returncode, (caller.directory / "project/out/a.kept").read_text()) == (0, "mine"), first.stderr
    assert (second.returncode, sorted(os.listdir(caller.directory / "project/out"))) == (0, ["a.aa", "a.kept"]), second


#: In the shell, each of these keeps a file that exists.
GUARDS = {
    "a": "cp -n $0 out/",
    "b": "[ -e out/b ] || echo new > out/b",
    "c": "set -C; (echo new > out/c) 2> /dev/null; :",
    "d": "cp $0 out/d.new; mv -n out/d.new out/d; rm -f out/d.new",
    "e": "[ -e out/e.done ] || { echo new > out/e; touch out/e.done; }",
}


@in_either_place
def test_overwrite_does_not_defeat_a_guard(user):
    project = user.directory / "project"
    write_files(project, GUARDS | {f"out/{name}": "mine" for name in GUARDS} | {"out/e.done": ""})
    before = read_files(project)
    options = ["--files", "out", "--overwrite"]

    refused = each(user, "bash {}", *GUARDS, *options)
    remedied = each(user, "bash {}", *GUARDS, *options, "--read", "out/{}", "--read", "out/{}.done")
    named = each(user, "cp -n {} out/{}", "a", *options)
    kept = read_files(project)
    replaced = each(user, "cp {} out/{}", "a", *options)

    assert (refused.returncode, refused.stderr.count("; add --read 'out/{/}")) == (4, len(GUARDS)), refused.stderr
    assert (remedied.returncode, named.returncode, kept) == (0, 0, before), (remedied, named)
    assert (replaced.returncode, (project / "out/a").read_text()) == (0, GUARDS["a"]), replaced.stderr


#: In the shell, each of these depends on a directory or a file that exists.
DEPENDENTS = {
    "a": "[ -d out/a ] || { mkdir out/a; echo new > out/a/r; }",
    "b": "mkdir out/b.new; mv out/b.new out/b",
    "c": "mkdir $TMPDIR/c; cp -r $TMPDIR/c out/c",
    "d": "rm -rf out/d; mkdir out/d",
    "e": "cp -n $0 out/; gzip out/e",
    "f": "mkdir out/f && echo new > out/f/r; :",
}


@in_either_place
def test_a_path_that_a_command_would_have_used_is_a_gap_although_it_creates_it(user):
    project = user.directory / "project"
    write_files(project, DEPENDENTS | {f"out/{name}/r": "mine" for name in "abcdf"} | {"out/e": "mine"})
    before = read_files(project)
    arguments = ["bash {}", *DEPENDENTS, "--files", "out", "--overwrite"]

    refused = each(user, *arguments)
    kept = read_files(project)
    remedied = each(user, *arguments, "--read", "out/{}")

    assert (refused.stderr.count("; add --read 'out/{/}'"), kept) == (len(DEPENDENTS), before), refused.stderr
    names = sorted(str(path.relative_to(project / "out")) for path in project.glob("out/**/*"))
    assert names == ["a", "a/r", "b", "b/b.new", "b/r", "c", "c/c", "c/r", "d", "e.gz", "f", "f/r"], remedied.stderr
    assert (project / "out/f/r").read_text() == "mine"
    assert gzip.decompress((project / "out/e.gz").read_bytes()) == b"mine"


#: Each script, and the content of ``out/NAME/x`` after it has run with the input 1, and then with 22.
REPEATED = {
    "plain": ("cp $1 $o/x; touch $o/.hidden", "22"),
    "sorted": ("sort -o $o/x $1; cat $o/x", "22"),
    "renamed": ("cp $1 $o/new; mv $o/new $o/x; cat $o/x", "22"),
    "cleared": ("rm -r $o; mkdir $o; cp $1 $o/x; cp $1 $o/$(cat $1)", "22"),
    "compressed": ("cp -n $1 $o/x; cp $1 $o/t; gzip $o/t", "1"),
    "declined": ("[ ! -e $o/x ] && cp $1 $o/x", "1"),
    "kept": ("cp -n $1 $o/x", "1"),
    "skipped": ("[ -s $o/x ] || cp $1 $o/x", "1"),
}
#: These need the content of their earlier output.
NEEDING = {
    "appended": ("cat $1 >> $o/x", "1\n22"),
    "backed-up": ("cp -b $1 $o/x", "22"),
    "read": ("cp $1 $o/new; mv -n $o/new $o/x; cat $o/x", "1"),
    "protected": ("cp -n $1 $o/x; chmod 600 $o/x", "1"),
    "cut": ("[ -e $o/x ] || cp $1 $o/x; [ $(cat $1) = 1 ] || truncate -s 1 $o/x", "1"),
    "moved": ("mv $o $o.old; mkdir $o; cp $1 $o/x", "22"),
}


@in_either_place
def test_a_repeated_command_finds_its_earlier_outputs(user):
    out = user.directory / "project/out"
    cases = REPEATED | NEEDING
    scripts = {f"{name}.sh": f"o=out/{name}; mkdir -p $o; {script}" for name, (script, _) in cases.items()}
    scripts["moved.sh"] = "[ -e out/moved ] || { mkdir out/moved; cp $1 out/moved/x; exit; }; " + scripts["moved.sh"]
    arguments = ["bash {}.sh {}", *cases, "--files", "out"]

    first = each(user, *arguments, files=scripts | dict.fromkeys(cases, "1\n"))
    second = each(user, *arguments, files=dict.fromkeys(cases, "22\n"))
    texts = {name: (out / name / "x").read_text().strip() for name in cases}
    remedied = each(user, *arguments, "--read", "out/{}")

    assert (first.returncode, second.stdout) == (0, "22\n22\n"), first.stderr + second.stderr
    assert texts == {name: text for name, (_, text) in REPEATED.items()} | dict.fromkeys(NEEDING, "1"), second.stderr
    assert (second.stderr.count("it needs an earlier output"), second.stderr.count("; add --read 'out/{/}/x'")) == (
        6,
        6,
    )
    assert sorted(os.listdir(out / "cleared")) == ["22", "x"]
    assert gzip.decompress((out / "compressed/t.gz").read_bytes()) == b"22\n"
    assert {name: (out / name / "x").read_text().strip() for name in cases} == {
        name: text for name, (_, text) in cases.items()
    }, remedied.stderr
    assert [(out / name).read_text() for name in ("backed-up/x~", "moved.old/x")] == ["1\n", "1\n"]


@pytest.mark.sandbox
@pytest.mark.parametrize("options", [[], ["--checkpoint"]])
def test_gzip_replaces_its_earlier_output(caller, lab, options):
    arguments = ["sh pack.sh {}", "a", "--files", "out", *options]
    write_files(caller.directory / "project", {"pack.sh": "cp $1 out; gzip out/$1"})

    runs = [each(caller, *arguments, files=files) for files in ({"a": "1"}, {"a": "22"}, {})]

    assert [(done.returncode, "Unchanged" in done.stderr) for done in runs] == [(0, False), (0, False), (0, True)], runs
    assert gzip.decompress((caller.directory / "project/out/a.gz").read_bytes()) == b"22"


@pytest.mark.sandbox
def test_the_content_of_an_earlier_output_is_never_invented(caller, lab):
    make = ["mkdir -p out/{}; cp -p {} out/{}/x; cat out/{}/x", "a", "--files", "out"]
    lines = ["mv out/{} $TMPDIR/d; cat $TMPDIR/d/x", "cat out/{}/x", "du out/{}/x"]

    made = [each(caller, *make, files={"a": "1"}), each(caller, *make, "--force")]
    runs = [each(caller, line, *make[1:]) for line in lines]

    assert [done.stdout for done in made] == ["1", "1"], made
    assert [(done.stdout, "\\u0000" in done.stderr, "; add --read" in done.stderr) for done in runs] == [
        ("", False, True)
    ] * 3


@pytest.mark.sandbox
def test_a_remedy_for_an_earlier_output_runs_the_command_instead_of_collecting_it(caller, lab):
    arguments = ["echo {} > out/{}; cat out/a; :", "--files", "out"]

    runs = [each(caller, *arguments, *more) for more in (["a"], ["b"], ["b", "--read", "{//}/out/a"])]

    assert [(done.returncode, done.stdout) for done in runs] == [(0, "a\n"), (4, ""), (0, "a\n")], runs


#: Each script exits with 0 although it lacks something, or has an effect that cannot be returned.
GAPS = {
    "test -e rates.json && cat rates.json; :": "add --read rates.json",
    "cat $(dirname $0)/$(basename $0 .sh).srt | wc -l": "add --read '{.}.srt'",
    "grep -r x data | wc -l": "add --read data",
    "cat scripts/*.srt | wc -l": "add --read scripts",
    "echo new >> out/history": "it adds to out/history; add --read out/history",
    "sort out/history | uniq > out/counts": "it looks for out/history",
    "echo x | tee data/new | cat": "add --files data",
    "rm -f out/history": "it looks for out/history",
    "rm $0": "cannot delete",
    "echo $UNIT": "add --env UNIT",
    "cat .netrc; :": "is private",
    "cp -p $0 $TMPDIR/old; tr c C < $TMPDIR/old > $0; touch -r $TMPDIR/old $0; exit": "cannot return",
}


def test_whatever_a_command_misses_is_a_gap_with_a_remedy(user):
    project = user.directory / "project"
    scripts = {f"scripts/s{number:02}.sh": script for number, script in enumerate(GAPS)}
    others = {"rates.json": "1", "scripts/s01.srt": "x", "data/a": "x", "out/history": "old\n", ".netrc": ""}
    write_files(project, scripts | others)
    before = read_files(project)

    done = each(user, "sh {}", *scripts, "--files", "out", "--overwrite", UNIT="kg")

    failures = dict(part.split(": ", 1) for part in done.stderr.split("failed: ")[1:])
    expected = dict(zip(scripts, GAPS.values(), strict=True))
    if "SWARM_URL" not in user.variables:  # it has all of the user's variables
        del expected["scripts/s09.sh"]
    assert {name: remedy for name, remedy in expected.items() if remedy in failures.get(name, "")} == expected, failures
    assert (done.returncode, failures.keys(), read_files(project)) == (4, expected.keys(), before)


@in_either_place
def test_a_line_gets_the_files_that_it_names_and_its_companions_as_real_files(user):
    files = {"count.py": "import helper", "helper.py": "print('helped')", "legal/terms": "12345678", "other.txt": ""}
    files |= {f"in/{sample}{suffix}": sample for sample in "ab" for suffix in (".png", ".wld", "_R1.fq", "_R2.fq")}
    line = "python3 count.py; cat {.}_R?.fq; find legal -type f -printf ' %s '; cat $(echo {.}.wld); echo"
    options = ["--read", "helper.py", "--read", "legal", "--read", "{.}.w*", "--files", "."]

    done = each(user, line, "in/a.png", "in/b.png", *options, files=files)

    assert (done.returncode, done.stdout) == (0, "helped\naa 8 a\nhelped\nbb 8 b\n"), done.stderr
    assert not (user.directory / "project/__pycache__").exists()


@in_either_place
def test_outputs_are_whole_and_keep_their_modes_and_times(user):
    project = user.directory / "project"
    write_files(project, {"out/pay.csv": "secret\n"})
    (project / "out/pay.csv").chmod(0o600)
    os.utime(project / "out/pay.csv", (0, 1000))
    line = """
        gzip -k {}; mkdir -m 700 out/empty out/tree; touch out/tree/.gitignore; ln -s pay.csv out/link
        install -m 4750 /dev/null out/run; mkdir .ruff_cache; touch .ruff_cache/x
        sort -o >(sleep 0.2; cat > out/late) {}; (sleep 0.3; [[ -s {} ]] && echo {1..3} > out/later) &> /dev/null &
    """

    done = each(user, line, "out/pay.csv", "--files", "out")

    assert done.returncode == 0, done.stderr
    modes = {name: (project / "out" / name).stat().st_mode & 0o7777 for name in ("pay.csv.gz", "empty", "run")}
    assert modes == {"pay.csv.gz": 0o600, "empty": 0o700, "run": 0o750}
    assert (project / "out/pay.csv.gz").stat().st_mtime == 1000
    assert [(project / "out" / name).read_text() for name in ("late", "later")] == ["secret\n", "1 2 3\n"]
    assert (os.readlink(project / "out/link"), os.listdir(project / "out/tree")) == ("pay.csv", [".gitignore"])
    assert os.listdir(project) == ["out"]


@pytest.mark.sandbox
def test_a_change_of_the_users_files_needs_overwrite_and_is_made_once(caller, lab):
    project = caller.directory / "project"
    write_files(project, {"in/a": "a\n", "out/a.all": "old\n"})
    arguments = ["sed -i s/a/aa/ {}; cat {} >> out/{/}.all", "in/a", "--read", "out/{/}.all", "--files", "."]

    with caller.record_jobs() as jobs:
        refused = each(caller, *arguments)
        unchanged = read_files(project)
        runs = [each(caller, *arguments, "--overwrite") for _ in range(2)]

    assert (refused.returncode, "add --overwrite" in refused.stderr, unchanged["in/a"]) == (4, True, b"a\n")
    assert ([done.returncode for done in runs], len(jobs)) == ([0, 0], 1), runs
    assert read_files(project) == unchanged | {"in/a": b"aa\n", "out/a.all": b"old\naa\n"}


@pytest.mark.sandbox
def test_a_command_has_the_users_paths_time_zone_settings_and_one_thread(caller, lab):
    write_files(caller.directory, {"words": "tea\n", "project/a": "tea\ncoffee\n"})
    line = "realpath {}; grep -f ~/words {}; date -d @1700000000 +%d; echo $OMP_NUM_THREADS; ls -l a | grep -o era"

    done = each(caller, line, "a", "--read", "../words", TZ="Asia/Tokyo", TIME_STYLE="+era")

    assert done.stdout.split() == [str(caller.directory.resolve() / "project/a"), "tea", "15", "1", "era"], done.stderr


@pytest.mark.sandbox
def test_a_failed_commands_output_is_shown_and_a_closed_network_is_a_gap(caller, lab):
    scripts = {
        "report": "diff $0 /dev/null",
        "logged": "echo damaged > out/log; exit 3",
        "network": "(: < /dev/tcp/127.0.0.1/9) 2>&- && echo up || echo down",
    }

    done = each(caller, "bash {}", *scripts, "--files", "out", files=scripts)

    assert (done.returncode, done.stdout) == (4, "1d0\n< diff $0 /dev/null\n\\ No newline at end of file\n")
    assert "out/log was not saved. It ends with:\n  damaged" in done.stderr
    assert "localhost:9, but its worker has no network" in done.stderr


@pytest.mark.sandbox
def test_a_command_runs_again_once_the_user_has_a_file_that_it_has_looked_for(caller, lab):
    arguments = ["sh {}", "price.sh"]

    first = each(caller, *arguments, files={"price.sh": "cat rates 2>&- || echo 10"})
    second = each(caller, *arguments, files={"rates": "12"})
    with caller.record_jobs() as jobs:
        accepted = each(caller, *arguments, "--accept-gaps")

    assert (first.stdout, second.returncode, "add --read rates" in second.stderr) == ("10\n", 4, True)
    assert (accepted.stdout, jobs) == ("10\n", [])


@in_either_place
def test_a_word_that_resembles_a_path_of_the_users_is_no_gap(user):
    write_files(user.directory / "project", {"data/other": "", "run/data/list": "data/a.csv\nnotes\n"})

    done = each(user, "cd {} && grep 'data/.*csv' data/list", "run", "--files", "out")

    assert (done.returncode, done.stdout) == (0, "data/a.csv\n"), done.stderr


@in_either_place
def test_an_output_far_above_the_working_directory_is_noticed(user):
    path = "../" * len((user.directory / "project").parents) + "lost"

    done = each(user, "sh {}", "run.sh", "--files", "out", files={"run.sh": f"touch {path}"})

    assert (done.returncode, "/lost" in done.stderr) == (4, True), done.stderr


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
        return each(local_user, command, *inputs, "--files", "out").stdout.splitlines()

    assert run_after([start] * len(inputs)) == ["2024 2025 latest value 20242024 600"] * len(inputs)
    assert run_after(outputs) == list(outputs.values())


def test_local_command_runs_again_with_another_variable(local_user):
    write_files(local_user.directory, {"project/limit.py": "import os; print(os.environ['LI' + 'MIT'])"})

    runs = [each(local_user, "python3 limit.py {}", "3", "--files", "out", LIMIT=limit) for limit in "12"]

    assert [done.stdout for done in runs] == ["1\n", "2\n"], runs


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
    shutil.rmtree(caller.directory / ".cache/task-swarm/each")
    first = caller.run(SWARM, "results", job, "--into", "saved")
    states = sorted((task.status, task.detail) for task in caller.client.tasks(job=next(caller.client.jobs()).id))
    (lab.granted / "b.ready").touch()
    caller.run(SWARM, "retry", job)
    second = caller.run(SWARM, "results", job, "--into", "saved")

    assert f"{job} --into ." in caller.run(SWARM, "results", job).stderr
    assert (first.returncode, first.stdout) == (4, "1\n"), first.stderr
    assert states == [("completed", None), ("failed", "CommandFailed: exit code 5")]
    assert "failed: b.txt: exit code 5" in first.stderr
    assert f"swarm retry {job}" in first.stderr
    assert (second.returncode, second.stdout) == (0, "1\n2\n"), second.stderr
    assert read_files(caller.directory / "saved/out") == {"a.txt": b"A", "b.txt": b"B" * 20_000}


@pytest.mark.sandbox
def test_another_machine_judges_a_detached_job_by_names_that_no_worker_gets(caller, lab):
    files = {
        "a.sh": "cat private-rates || echo 10",
        "b.sh": "cat absent || echo 20",
        "private-rates": "",
        "ledger-of-june": "",
    }
    job = each(caller, "sh {}", "a.sh", "b.sh", "--detach", files=files).stdout.strip()
    shutil.rmtree(caller.directory / "project")

    done = caller.run(SWARM, "results", job, "--into", "saved")

    assert (done.returncode, done.stdout, "add --read private-rates" in done.stderr) == (4, "20\n", True), done.stderr
    assert not is_stored("ledger-of-june", lab.worker.data)


@pytest.mark.sandbox
def test_saving_says_why_a_job_waits_and_suggests_no_retry_once_it_is_cancelled(caller, lab):
    job = each(caller, "echo {}", "a", "--cores", "256", "--detach").stdout.strip()

    again = each(caller, "echo {}", "a", "--cores", "256", "--detach")
    saving = caller.start(SWARM, "results", job, "--into", "saved")
    reason = next(line for line in saving.stderr if "no worker" in line)
    caller.run(SWARM, "cancel", job)
    rest = saving.stderr.read()

    assert (again.returncode, f"swarm results {job} --into ." in again.stderr) == (2, True)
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

    done = each(user, command, "1", "--checkpoint", "--away", "2h", "--files", "out")

    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


def test_a_program_that_workers_lack_is_reported_once_even_in_a_pipeline(caller, lab):
    write_files(caller.directory, {"bin/rare": "#!/bin/sh\necho", "project/run.sh": "rare | cat"})
    (caller.directory / "bin/rare").chmod(0o755)
    path = f"{caller.directory}/bin:{caller.variables['PATH']}"

    named = each(caller, "rare {} | cat", "1", "2", "3", "--attempts", "1", PATH=path)
    in_script = each(caller, "sh run.sh", "1", PATH=path)

    assert named.returncode == 4
    assert named.stderr.count("rare: not found") == named.stderr.count("Install the program") == 1
    assert (in_script.returncode, "its worker lacks rare" in in_script.stderr) == (4, True), in_script.stderr


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        (["echo planted-token-value {}", "1"], "--env NAME"),
        (["wc {}", "notes.txt", "huge"], "the limit is 8"),
        (["./notes.txt", "1"], "chmod +x ./notes.txt"),
        (["echo", "1", "--files", ".."], "within the working directory"),
        (["echo", "1", "2", "--reward", "2gwei", "--budget", "3gwei"], "raise --budget"),
    ],
)
def test_a_mistake_stops_a_run_before_it_has_a_job(caller, lab, arguments, remedy):
    write_files(caller.directory, {"project/huge": ""})
    os.truncate(caller.directory / "project/huge", 9 * 10**9)

    with caller.record_jobs() as jobs:
        done = each(caller, *arguments, files={"notes.txt": "plain"})

    assert (done.returncode, jobs) == (2, [])
    assert remedy in done.stderr


@pytest.mark.sandbox
def test_a_secret_stays_here_and_stops_only_its_own_command(caller, lab):
    files = {"a": "plain", "b": "planted-token-value", "c": "planted-token-value", "named": "planted-token-value"}

    done = each(caller, "cat {}; : named", "a", "b", "c", "planted-token-value", files=files)

    assert (done.returncode, done.stdout) == (4, "plain"), done.stderr
    assert all(remedy in done.stderr for remedy in ("--read b", "--read c", "--env NAME"))
    assert not is_stored("planted-token-value", lab.worker.data)


def test_dry_run_lists_the_commands_of_standard_input_and_sends_nothing(caller, lab):
    with caller.record_jobs() as jobs:
        done = each(caller, "gzip -k", "--dry-run", "--read", "ref", files={"typed": "12345", "ref": "123"})

    assert (done.stdout, jobs) == ("gzip -k typed\n", [])
    assert "1 path (5 bytes)" in done.stderr
    assert "ref (3 bytes)" in done.stderr
