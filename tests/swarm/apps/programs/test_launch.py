"""``swarm python`` loads only what a program needs, and keeps its own packages apart from the program's."""

import json
import os
import re
import subprocess
import sys
import textwrap
import venv
from pathlib import Path

import pytest

import swarm
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from swarm.apps.programs.launcher.startup.swarm_imports import LATE_MODULES
from swarm.apps.programs.options import parse_options
from swarm.cli.jobs.python import python
from swarm.cli.jobs.python_options import parse_ordinary
from swarm.content.environment import OWN_PYTHON
from swarm.errors import ConfigurationError

SWARM = Path(sys.executable).with_name("swarm")
#: Every program imports these before it starts.
LIGHT_MODULES = ["swarm.apps.programs.launcher.replacing"]
PRINT_CHOICE = "from swarm.apps.programs.options import parse_options; print(parse_options().with_local)"


@pytest.fixture
def run(tmp_path, shared_cache):
    """Return a function that runs a script in an environment with other packages of the names that we use."""
    venv.create(tmp_path / "venv", symlinks=True)
    site = tmp_path / f"venv/lib/python{OWN_PYTHON}/site-packages"
    write_files(site, {f"{name}/__init__.py": "OWNER = 'program'" for name in ("attrs", "msgspec", "packaging")})
    defaults = {"HOME": str(tmp_path), "PATH": f"{tmp_path}/venv/bin:/usr/bin:/bin", "XDG_CACHE_HOME": shared_cache}

    def run(source, *options, exit_code=0, **variables):
        (tmp_path / "main.py").write_text(textwrap.dedent(source))
        done = subprocess.run(
            [SWARM, "python", *options, "main.py"],
            cwd=tmp_path,
            env=defaults | variables,
            capture_output=True,
            text=True,
            timeout=TEST_TIMEOUT_S,
            check=False,
        )
        assert done.returncode == exit_code, done.stderr
        return (done.stderr if exit_code else done.stdout).strip()

    return run


def test_a_forgotten_host_is_not_reported_as_a_missing_script(run):
    assert "expected a host's name before the script" in run("", "--on", exit_code=2)


@pytest.mark.slow
def test_a_late_module_gets_our_packages_and_the_program_keeps_its_own(run):
    source = """
        import sys, threading
        import packaging
        from swarm.apps.programs.loading import load

        thread = threading.Thread(target=load, args=["swarm.apps.functions.code.packing"])
        thread.start()
        import attrs
        thread.join()
        assert load("swarm.apps.functions.code.packing").attrs is load("swarm.apps.programs.options").attrs
        assert load("swarm.apps.functions.code.usage").Requirement("a>1").name == "a"
        print(packaging.OWNER, attrs.OWNER, {"attr", "msgspec", "pathspec", "uv"} & set(sys.modules))
    """
    assert run(source) == "program program set()"


@pytest.mark.slow
@pytest.mark.parametrize("method", ["spawn", "forkserver", "fork"])
@pytest.mark.parametrize("own_module", ["helpers", "email"])
def test_a_reference_is_loaded_by_any_child(run, tmp_path, method, own_module):
    (tmp_path / f"{own_module}.py").write_text("OWNER = 'program'")
    source = f"""
        import multiprocessing, sys
        import msgspec, {own_module} as own

        def report(normalize, load):
            load("swarm.apps.functions.code.packing")
            print(normalize("A_b"), sys.modules["msgspec"].OWNER, sys.modules[own.__name__].OWNER)

        if __name__ == "__main__":
            from swarm.apps.programs.loading import Reference

            normalize = Reference("swarm.apps.functions.distributions", "normalize_name")
            args = normalize, Reference("swarm.apps.programs.loading", "load")
            multiprocessing.get_context("{method}").Process(target=report, args=args).start()
    """
    assert run(source) == "a-b program program"


@pytest.mark.slow
def test_a_fork_waits_for_a_late_module(run):
    source = """
        import os, sys, threading
        from swarm.apps.programs.loading import load

        sys.started = threading.Event()
        with open("slow.py", "w") as file:
            file.write("import sys; sys.started.set(); import logging; logging.getLogger('a'); SUM = sum(range(10**7))")
        threading.Thread(target=load, args=["slow"]).start()
        sys.started.wait()
        if os.fork() == 0:
            print(hasattr(sys.modules["slow"], "SUM"), load("swarm.errors").__name__, flush=True)
            os._exit(0)
        os.wait()
    """
    assert run(source) == "True swarm.errors"


@pytest.mark.slow
def test_every_late_module_is_listed():
    sources = (file.read_text() for file in Path(swarm.__file__).parent.rglob("*.py"))
    names = {name for source in sources for name in re.findall(r'\bload\("(swarm\.[\w.]+)"\)', source)}
    assert names <= set(LATE_MODULES)


@pytest.mark.slow
def test_the_broker_sleeps_until_it_is_needed_and_ends_with_the_program(run):
    source = """
        import os, pathlib

        for process in pathlib.Path("/proc").glob("[0-9]*"):
            try:
                if os.path.samefile(process / "cwd", ".") and int(process.name) != os.getpid():
                    print("msgspec" in (process / "maps").read_text(), flush=True)
            except OSError:
                pass
        os._exit(0)
    """
    run("")  # it prepares the runtime directory
    assert run(source) == "False"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "variable", "expected"),
    [
        ([], "", "None"),
        (["--with-local"], "0", "True"),
        ([], "1", "True"),
        (["--no-local"], "1", "False"),
        (["--local"], "1", "None"),
        (["--name=a", "--no-local"], "", "False"),
    ],
)
def test_the_choice_of_local_calls_reaches_the_pools(run, options, variable, expected):
    assert run(PRINT_CHOICE, *options, SWARM_WITH_LOCAL=variable) == expected


@pytest.mark.slow
def test_a_program_runs_plainly_if_the_cache_cannot_be_written(run, tmp_path):
    source = "import multiprocessing as mp, sys; sys.exit(sum(mp.get_context('fork').Pool(1).map(abs, [-3, 4])))"
    home = f"{tmp_path}/main.py"  # permissions would not stop root
    assert run(source, exit_code=7, XDG_CACHE_HOME=home).count("The program runs as under python, because") == 1
    for options in (["--no-local"], ["--label", "gpu"]):
        assert "cannot use workers" in run(source, *options, exit_code=2, XDG_CACHE_HOME=home)


@pytest.mark.slow
def test_a_program_runs_plainly_if_the_cache_is_damaged(run, tmp_path):
    cache = tmp_path / "cache"
    run("", XDG_CACHE_HOME=str(cache))
    next(cache.glob("task-swarm/runtimes/*/swarm")).unlink()
    messages = run("raise SystemExit(7)", exit_code=7, XDG_CACHE_HOME=str(cache))
    assert messages.count("The program runs as under python, because") == 1


@pytest.mark.slow
def test_conflicting_or_invalid_choices_are_refused(run):
    assert "only one of" in run("", "--local", "--with-local", exit_code=2)
    assert "SWARM_WITH_LOCAL must be" in run("", exit_code=2, SWARM_WITH_LOCAL="always")


@pytest.mark.parametrize("flags", ["-X utf8 -I", "-uW ignore -E", "-Xutf8 -bS"])
def test_an_option_that_hides_the_drop_ins_is_refused(run, flags):
    assert "would keep the pools from being replaced" in run("", *flags.split(), exit_code=2)


@pytest.mark.slow
@pytest.mark.parametrize("restart", ["execv(python, arguments)", "execle(python, *arguments, os.environ)"])
def test_a_program_that_restarts_itself_keeps_the_drop_ins(run, restart):
    source = f"""
        import multiprocessing, os, sys

        python, arguments = sys.executable, [sys.executable, *sys.argv, "again"]
        if "again" not in sys.argv:
            os.environ["PYTHONPATH"] = "own"
            os.{restart}
        with multiprocessing.Pool(1) as pool:
            print(type(pool).__module__, os.environ["PYTHONPATH"], "SWARM_LAUNCH" in os.environ)
    """
    assert run(source) == "swarm.apps.programs.process_pool own False"


def test_a_shared_temporary_directory_is_that_of_the_calls(monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "results/tmp"))
    assert parse_options(files=tmp_path / "results").variables == ("TMPDIR",)
    assert parse_options(read=tmp_path / "results", files=tmp_path / "other").variables == ()


def test_a_keyword_overrides_the_variable(monkeypatch):
    monkeypatch.setenv("SWARM_WITH_LOCAL", "Yes")
    assert parse_options().with_local is True
    assert parse_options(with_local=False).with_local is False
    monkeypatch.setenv("SWARM_WITH_LOCAL", "2")
    with pytest.raises(ConfigurationError, match="SWARM_WITH_LOCAL"):
        parse_options()


@pytest.mark.parametrize(
    "line",
    ["a.py --local -h", "--with-local -m a b", "--read a --read --files --files b --resume a.py", "--env A -c pass"],
)
def test_both_parsers_agree(line):
    values = python.make_context("python", line.split()).params
    assert parse_ordinary(line.split()) == (list(values.pop("arguments")), values)


@pytest.mark.parametrize(
    "line", ["", "-h", "--read", "--read a b c.py", "--local --no-local a.py", "-I a.py", "--reward 1wei a.py"]
)
def test_help_and_mistakes_are_left_to_click(line):
    assert parse_ordinary(line.split()) is None


def list_imports(*modules):
    source = f"import json, sys; old = set(sys.modules); import {', '.join(modules)}"
    source += "; print(json.dumps([*sys.modules.keys() - old]))"
    return set(json.loads(subprocess.check_output([sys.executable, "-c", source], cwd=os.sep)))


def list_packages(modules):
    return {name.partition(".")[0] for name in modules if not name.startswith("_")} - sys.stdlib_module_names


def test_the_command_imports_no_slow_module():
    modules = list_imports("swarm.cli.swarm", "swarm.cli.jobs.python_options")
    assert list_packages(modules) == {"swarm"}
    assert modules.isdisjoint({"hashlib", "pathlib", "shutil", "socket", "subprocess", "tempfile"})


@pytest.mark.slow
def test_the_light_modules_import_only_a_few_packages():
    modules = list_imports(*LIGHT_MODULES)
    assert list_packages(modules) <= {
        "attr",
        "attrs",
        "blake3",
        "cachetools",
        "msgspec",
        "swarm",
        "typing_extensions",
    }
    assert modules.isdisjoint({"email", "http", "importlib.metadata", "ssl", "tarfile"})
    assert modules.isdisjoint(
        {
            "swarm.client.profile",
            "swarm.apps.functions.code",
            "swarm.content.serialization",
            "swarm.model",
            "swarm.wire",
        }
    )
