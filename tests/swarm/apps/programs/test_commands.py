"""``swarm python`` runs an installed command with that command's own interpreter."""

import os
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.programs.launcher.commands import allow_variables, locate_command, read_command, split_flags
from swarm.errors import ConfigurationError

SWARM = Path(sys.executable).with_name("swarm")
REPORT = """
import multiprocessing, os, sys
with multiprocessing.Pool(1) as pool:
    print(type(pool).__module__, os.path.basename(sys.prefix), os.path.basename(sys.argv[0]), *sys.argv[1:])
print("extra" in str(sys.path), sys.flags.optimize, os.environ.get("PYTHONPATH"), os.environ.get("PYTHONOPTIMIZE"))
"""


def write_program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return str(path)


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """Return the directory on ``PATH``. It has a file that stands for an interpreter."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    write_program(tmp_path / "bin/python3", "")
    return tmp_path / "bin"


@pytest.fixture
def swarm(directory, tmp_path, shared_cache):
    def run(*arguments, **variables):
        variables.update(HOME=str(tmp_path), PATH=os.environ["PATH"], XDG_CACHE_HOME=shared_cache)
        return subprocess.run(
            [SWARM, *arguments], env=variables, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False
        )

    return run


@pytest.mark.parametrize(
    ("head", "flags"),
    [
        ("#!{python}", []),
        ("#! {python} -sP\r", ["-sP"]),
        ("#!/usr/bin/env python3", []),
        ("#!/usr/bin/env -S python3 -X utf8", ["-X", "utf8"]),
        ("#!/bin/sh\n'''exec' {python} -E \"$0\" \"$@\"\n' '''", ["-E"]),  # pip, with pipx's option
        ("#!/bin/sh\n'''exec' '{python}' \"$0\" \"$@\"\n' '''", []),  # uv
        ("#!/bin/sh\n'''exec' \"$(dirname -- \"$(realpath -- \"$0\")\")\"/'python3' \"$0\" \"$@\"\n' '''", []),
        ("#!/bin/sh\n'''exec' \"{python}\" \"$0\" \"$@\" #'''", []),  # conda
        ('#!/bin/sh\n"exec" "$(dirname $0)/python3" "$0" "$@"', []),
    ],
)
def test_the_interpreter_is_read_from_the_script(directory, head, flags):
    python = f"{directory}/python3"
    script = write_program(directory / "tool", head.format(python=python) + "\nimport tool\n")
    assert read_command(script) == (python, flags, script)


def test_a_shim_stands_for_the_command_that_its_manager_chooses(directory, tmp_path):
    python = write_program(tmp_path / "version/python3", "")
    script = write_program(tmp_path / "version/tool", "#!/usr/bin/env python3\n")
    manager = write_program(tmp_path / "pyenv", f'#!/bin/sh\nls "{tmp_path}/version/$2"\n')
    shim = f'#!/usr/bin/env bash\nprogram="${{0##*/}}"\nexec "{manager}" exec "$program" "$@"\n'
    assert read_command(write_program(directory / "tool", shim)) == (python, [], script)
    with pytest.raises(ConfigurationError, match="other does not start"):
        read_command(write_program(directory / "other", shim))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\x7fELF", "tool is not a Python program: .* is not a script"),
        ("#!/usr/bin/env perl\n", "tool is not a Python program: .* is a script for perl"),
        ('#!/bin/sh\nexec python3 -m tool "$@"\n', "is a script for sh"),
        ("#!/removed/bin/python\n", "needs /removed/bin/python, which was not found"),
    ],
)
def test_other_programs_are_refused(directory, text, message):
    with pytest.raises(ConfigurationError, match=message):
        read_command(write_program(directory / "tool", text))


def test_whatever_python_can_run_comes_first(directory):
    paths = [write_program(directory / name, "") for name in ("file", "package", "results")]
    for name in ("file", "package/__main__.py", "results/a.csv"):
        write_program(Path(name), "")
    assert [locate_command(name) for name in ("file", "package", "./results", "unknown")] == [None] * 4
    assert locate_command("results") == paths[2]


@pytest.mark.parametrize(
    ("line", "index"), [("tool -m", 0), ("-u -X utf8 tool", 3), ("-m tool", None), ("-uc tool", None), ("- a", None)]
)
def test_only_the_name_of_a_script_may_be_a_command(line, index):
    assert split_flags(line.split())[1] == index


def test_only_the_options_that_ignore_variables_change():
    assert allow_variables(["-E", "-Es", "-I", "-Wignore::ImportWarning"]) == ["-s", "-sP", "-Wignore::ImportWarning"]


@pytest.mark.slow
def test_a_linked_command_runs_in_its_own_environment(swarm, directory, tmp_path):
    venv.create(tmp_path / "own", symlinks=True)
    script = write_program(tmp_path / "own/bin/tool", f"#!{tmp_path}/own/bin/python -E{REPORT}")
    (directory / "tool").symlink_to(script)
    done = swarm("python", "tool", "-j", "2", PYTHONPATH="extra", PYTHONOPTIMIZE="1")
    assert done.stdout.splitlines() == ["swarm.apps.programs.process_pool own tool -j 2", "False 0 extra 1"], (
        done.stderr
    )
    source = "import multiprocessing\nprint(multiprocessing.get_context('spawn').Pool(1).apply(eval, ['__debug__']))"
    write_program(
        tmp_path / "own/bin/tool", f"#!{tmp_path}/own/bin/python -E\nif __name__ == '__main__': exec({source!r})"
    )
    assert swarm("python", "tool", PYTHONOPTIMIZE="1").stdout == "True\n"


@pytest.mark.parametrize("name", ["python", sys.executable])
def test_an_interpreter_in_place_of_the_script_is_explained(swarm, name):
    done = swarm("python", name, "job.py")
    assert done.returncode == 2
    assert "is an interpreter" in " ".join(done.stderr.split())


@pytest.mark.slow
def test_a_script_with_the_name_of_an_interpreter_runs(swarm, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable))
    (tmp_path / "hello-python").write_text("print('hello')")
    assert swarm("python", str(tmp_path / "hello-python")).stdout == "hello\n"


@pytest.mark.slow
def test_a_command_with_an_old_interpreter_runs_plainly(swarm, directory):
    python = write_program(directory / "python3.8", '#!/bin/sh\n[ "$1" = -E ] && echo 3.8 && exit\necho "$@"; exit 7')
    script = write_program(directory / "tool", f"#!{python} -s\n")
    done = swarm("python", "tool", "a")
    assert (done.returncode, done.stdout) == (7, f"-s {script} a\n")
    notice = " ".join(done.stderr.split())
    assert notice == f"tool runs as under python, because {python} is Python 3.8, and workers need 3.11 to 3.15."
    for option in ("--dry-run", "--no-local"):
        done = swarm("python", option, "tool")
        assert (done.returncode, done.stdout) == (2, "")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("tool -j 2", "use: swarm python tool"),
        ("--on a python main.py", "--on goes after python"),
        ("python --on a b main.py", "--on a,b"),
    ],
)
def test_a_mistaken_command_line_gets_advice(swarm, directory, line, advice):
    write_program(directory / "tool", "#!/usr/bin/env python3\n")
    done = swarm(*line.split())
    assert done.returncode == 2
    assert advice in done.stderr


@pytest.mark.slow
def test_an_option_after_the_script_is_pointed_out(swarm, directory):
    (directory / "python").symlink_to(sys.executable)
    Path("plain.py").write_text("")
    Path("own.py").write_text("OPTIONS = ['--on']")
    assert "--on is passed to plain.py" in swarm("python", "plain.py", "--on", "a").stderr
    assert "--on" not in swarm("python", "own.py", "--on", "a").stderr
    assert "--no-local is passed to plain.py" in swarm("python", "--on", "false -", "plain.py", "--no-local").stderr
