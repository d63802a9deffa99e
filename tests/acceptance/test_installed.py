"""Conda environments and compiled code reach workers as they are installed."""

import os
import shutil
import socket

import pytest

from harness.caller import read_files
from harness.code_swarm import is_stored
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from tests.conda_environment import COMPILED, SITE, add_package, add_python, install_compiled

KEY = "planted-key-in-the-environment"
TILES = """
import multiprocessing, os, subprocess, sys
import native

def work(number):
    tile = subprocess.run(f"tiler {number}", shell=True, capture_output=True, text=True).stdout
    return tile, native._speedups.__file__, sys.executable, os.path.islink(f"{sys.prefix}/share/current")

with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(work, range(2)))
"""
UNTIL_HELPED = f"""
import multiprocessing, socket, subprocess, time
from kernels import _speedups

def work(number):
    time.sleep(0.2)
    output = subprocess.run("aligner 2> /dev/null", shell=True, capture_output=True, text=True).stdout
    return output + _speedups.__name__, socket.gethostname()

with multiprocessing.get_context("fork").Pool(2) as pool:
    deadline = time.monotonic() + {TEST_TIMEOUT_S}
    results = set()
    while len(results) < 2 and time.monotonic() < deadline:
        results.update(pool.map(work, range(24)))
print(sorted(results))
"""
OCR = """
import multiprocessing, pathlib, subprocess

def read(scan):
    subprocess.run(["ocr", scan, f"text/{scan.stem}.txt"], check=True)

with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(read, sorted(pathlib.Path("scans").iterdir()))
"""


def create_environment(caller, name):
    """Return a conda environment with a compiled package, and the variables with which it is active."""
    prefix = caller.directory / name
    add_python(prefix)
    install_compiled(prefix / SITE, "native")
    return prefix, {"PATH": f"{prefix}/bin:/usr/bin:/bin", "CONDA_PREFIX": str(prefix)}


def test_a_conda_environment_is_sent_once_and_without_its_secrets(caller, lab):
    prefix, variables = create_environment(caller, "geo")
    files = {
        "bin/tiler": '#!/bin/sh\necho "$1 $(cat "$TILER_DATA/grid")"',
        "share/v1/grid": "mercator",
        "etc/conda/activate.d/tiler.sh": "export TILER_DATA=$CONDA_PREFIX/share/current TILER_TOKEN=$(cat ~/token)",
    }
    add_package(prefix, "tiler", files, {"share/current": "v1"})
    write_files(prefix, {"share/v1/deploy.txt": KEY, "conda-meta/history": KEY})
    write_files(caller.directory, {"tiles.py": TILES})
    variables |= {"TILER_DATA": f"{prefix}/share/current", "TILER_TOKEN": KEY}

    first, functions = caller.compare("tiles.py", **variables)
    second, _ = caller.compare("tiles.py", **variables)
    add_package(prefix, "datum", {"share/datum": "x" * 3000})
    third, _ = caller.compare("tiles.py", **variables)

    assert functions == {"tiles.work"}
    assert "runs on this machine" not in first + second + third
    assert "the conda environment geo, with " in first
    assert "belong to no package:\n  geo/share/v1/deploy.txt\n" in first
    assert "may be secret, and stay here: TILER_TOKEN" in " ".join(first.split())
    assert "which the root already has" in second
    assert "Sending 3 kB of installed files" in third.replace("3.0", "3")
    assert is_stored("mercator", *lab.worker.data.glob("inputs/work-installed-*"))
    assert not is_stored(KEY, lab.worker.data / "inputs")


def test_links_and_variables_do_not_lead_out_of_the_sandbox(caller, lab):
    prefix, variables = create_environment(caller, "hostile")
    others = lab.worker.data / "inputs"
    targets = (lab.home, others, "../" * 30 + str(others), "../" * (len(prefix.parts) + 2), f"/oldroot{others}")
    links = {f"share/{number}": target for number, target in enumerate(targets)}
    add_package(prefix, "links", {"etc/conda/activate.d/loader.sh": "export LD_BIND_NOW=1"}, links)
    source = f"""
import multiprocessing, os, native, sys
def look(number):
    return os.popen(f"ls {{sys.prefix}}/share/{{number}}/ 2> /dev/null").read(), native.VERSION
def has_variable(pid):
    return native and "LD_BIND_NOW" in open(f"/proc/{{pid}}/environ").read()
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(has_variable, [1, "self"]), pool.map(look, range({len(links)})))
"""

    done = caller.run_swarm("--no-local", "--accept-gaps", "-c", source, LD_BIND_NOW="1", **variables)

    assert done.stdout.startswith("[False, True] [("), done.stderr  # the first process is bubblewrap's
    assert "diary.txt" not in done.stdout
    assert "work-" not in done.stdout


def test_calls_that_need_what_a_user_has_added_to_an_environment_run_here(caller, lab):
    prefix, variables = create_environment(caller, "extended")
    add_package(prefix, "ocr", {"bin/ocr": "#!/bin/sh\necho text", "share/ocr/english": "", "share/fonts/serif": ""})
    (prefix / "bin/read-page").symlink_to("ocr")
    write_files(prefix, {"share/ocr/welsh": ""})
    source = """
import multiprocessing, os, sys, native
def list_fonts(_):
    return native.VERSION, os.listdir(f"{sys.prefix}/share/fonts")
def list_languages(_):
    return sorted(os.listdir(f"{sys.prefix}/share/ocr"))
def read(_):
    return os.popen("read-page 2> /dev/null").read()
with multiprocessing.get_context("fork").Pool(2) as pool:
    print([pool.map(function, [0]) for function in (list_fonts, list_languages, read)])
"""
    write_files(caller.directory, {"pages.py": source})

    messages, _ = caller.compare("pages.py", **variables)

    assert "list_fonts() runs on this machine" not in messages
    assert "list_languages() runs on this machine" in messages
    assert "read() runs on this machine" in messages


def test_a_compiled_package_joins_the_wheels_and_an_illegal_instruction_is_the_workers_lack(caller, lab):
    install_compiled(caller.create_environment(), "tuned")
    source = """
import multiprocessing, os, signal, socket, tuned
def locate(_):
    return tuned._speedups.__file__
def multiply(number):
    if socket.gethostname() == "sandbox":
        os.kill(os.getpid(), signal.SIGILL)
    return 2 * number
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(locate, [0]), pool.map(multiply, [21]))
"""
    write_files(caller.directory, {"tuning.py": source})

    messages, functions = caller.compare("tuning.py")

    assert functions == {"tuning.locate"}
    assert "installed files to the workers, from:\n  tuned 1.0\n" in messages
    assert "tuning.multiply() runs on this machine" in messages
    assert "SIGILL" in messages


@pytest.mark.parametrize("command", ["f'factor {n}'", "COMMAND"], ids=["named", "reported"])
def test_a_program_from_conda_is_not_replaced_by_the_workers_own(caller, lab, command):
    add_package(caller.directory / "newer", "coreutils", {"bin/factor": "#!/bin/sh\necho newer"})
    source = f"""
import multiprocessing, os
COMMAND = "factor 6"
print(multiprocessing.get_context("fork").Pool(2).map(lambda n: os.popen({command}).read(), [6]))
"""
    path = os.pathsep.join([f"{caller.directory}/newer/bin", caller.variables["PATH"]])

    done = caller.run_swarm("-c", source, PATH=path)

    assert done.stdout == "['newer\\n']\n", done.stderr
    assert "the conda environment newer, with 1 package\n" in done.stderr


def test_the_projects_compiled_module_and_a_program_from_conda_go_while_this_machine_works(caller, lab):
    add_package(caller.directory / "tools", "aligner", {"bin/aligner": "#!/bin/sh\nprintf ACGT"})
    write_files(
        caller.directory, {"study/align.py": UNTIL_HELPED, "study/kernels/__init__.py": "", "study/.gitignore": "*.so"}
    )
    shutil.copy(COMPILED, caller.directory / "study/kernels")
    path = os.pathsep.join([f"{caller.directory}/tools/bin", caller.variables["PATH"]])

    done = caller.run_swarm("--with-local", "study/align.py", PATH=path, **caller.await_workers())
    plan = caller.run_swarm("--dry-run", "study/align.py", PATH=path)

    expected = sorted(("ACGTkernels._speedups", host) for host in ("sandbox", socket.gethostname()))
    assert done.stdout == f"{expected}\n", done.stderr
    assert "the conda environment tools, with 1 package\n" in done.stderr
    assert f"study/kernels/{os.path.basename(COMPILED)}\n" in plan.stdout
    assert f"one of their programs:\n  {caller.directory}/tools (" in plan.stdout


def test_a_pool_of_multiprocess_and_the_projects_compiled_module_need_no_option(caller, lab):
    caller.create_environment("multiprocess", "dill")
    source = """
import multiprocess, socket
from kernels import _speedups
with multiprocess.Pool(2) as pool:
    print(pool.map(lambda _: (_speedups.__name__, socket.gethostname()), [0]))
"""
    write_files(caller.directory, {"study/main.py": source, "study/kernels/__init__.py": ""})
    shutil.copy(COMPILED, caller.directory / "study/kernels")

    done = caller.run_swarm("study/main.py")

    assert done.stdout == "[('kernels._speedups', 'sandbox')]\n", done.stderr


@pytest.mark.usefixtures("needs_sandbox")
def test_a_paid_job_gets_a_program_from_conda_before_its_first_call(caller, scene, hardhat, tmp_path):
    add_package(caller.directory / "tools", "ocr", {"bin/ocr": '#!/bin/sh\ntr a-z A-Z < "$1" > "$2"'})
    write_files(caller.directory, {"ocr.py": OCR} | {f"scans/{name}.png": name for name in "abc"})
    (caller.directory / "text").mkdir()
    path = os.pathsep.join([f"{caller.directory}/tools/bin", caller.variables["PATH"]])
    caller.forks = True
    with paying_on(hardhat, tmp_path) as paid:
        root = scene.root(*paid.options, "--p2p", "off")
        assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
        scene.worker(root, "--p2p", "off", "--accept-code", name="attic", env={"PATH": "/usr/bin:/bin"})
        login = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
        options = ("--read", "scans", "--files", "text", "--reward", f"{REWARD}wei")

        done = caller.run_swarm(*options, "ocr.py", PATH=path, **login)

        assert done.returncode == 0, done.stderr
        assert read_files(caller.directory, "text") == {f"text/{name}.txt": name.upper().encode() for name in "abc"}
        (job,) = root.api.call("GET", "/v1/jobs").ok()["items"]
        assert [task["status"] for task in root.api.tasks_of(job["id"])] == ["completed"] * 3
