"""``--resume`` compares the state that calls inherit from the program, and from each other."""

import json
import random
import sys

import pytest

from harness.package_index import write_files

pytestmark = pytest.mark.slow

LIBRARIES = {
    "site-packages/physics.py": """
G = 9.81
UNITS = {"length": "m"}
OPTIONS = {"dpi": 100, "backend": object()}
figures = {}
_precision = 3
def set_precision(digits):
    global _precision
    _precision = digits
def plot():
    OPTIONS["backend"] = "screen"
    figures[len(figures)] = __import__("os").urandom(8)
""",
    "site-packages/noisy.py": """
import logging, warnings
COLOR = None
warnings.filterwarnings("ignore", category=FutureWarning)
warnings.filterwarnings("ignore", "old format")
logging.getLogger(__name__).setLevel(logging.ERROR)
""",
}
PROGRAM = """
import json, logging, multiprocessing, os, subprocess, sys, warnings
sys.path.append(sys.path[0] + "/site-packages")
import physics
{idle}
def set_up(value):
    global FACTOR
    FACTOR = value

def start(unit):
    physics.UNITS["length"] = unit

def find_action(category):
    try:
        warnings.warn("careful", category)
    except category:
        return "error"
    return "ignore"

def compute(_):
    action = find_action(UserWarning)
    conda = subprocess.getoutput("d=con; cd $d'da'/conda-meta; ls ffmpeg*")  # a named directory would be recorded
    level = logging.getLogger().getEffectiveLevel()
    found = [physics.G, physics.OPTIONS["dpi"], physics._precision, action, level, FACTOR, conda]
    return [*found, physics.UNITS["length"]], os.urandom(8).hex()

if {constant} != 9.81:
    physics.G = {constant}
(lambda options: options.update(dpi={option}))(physics.OPTIONS)
physics.set_precision({setter})
warnings.simplefilter({filter!r})
logging.basicConfig(level={level})
with multiprocessing.get_context("fork").Pool(None, start, [{initializer!r}]) as pool:
    pool.apply(set_up, [{earlier_call}])
    print(json.dumps(pool.map(compute, range(2))))
"""
EDITS = {
    "constant": (9.81, 1.62),
    "option": (50, 300),
    "setter": (3, 8),
    "filter": ("ignore", "error"),
    "level": (30, 20),
    "earlier_call": (10, 20),
    "conda": ("ffmpeg-6.1-h0_0.json", "ffmpeg-7.0-h0_0.json"),
    "initializer": ("km", "mile"),
}
#: These change nothing that calls can see.
IDLE_EDITS = ("import noisy; noisy.COLOR = 1", "physics.plot(); physics.figures.clear(); physics.G = 9.81")


@pytest.fixture(autouse=True)
def _libraries(caller):
    write_files(caller.directory, LIBRARIES)
    caller.activate(sys.prefix)
    caller.forks = True
    caller.variables["PATH"] += f":{caller.directory}/conda/bin"


def test_only_an_edit_that_calls_can_see_repeats_them(caller):
    caller.variables["SWARM_PROCESSES"] = "1"  # so that every call sees what set_up() has assigned
    caller.variables["SWARM_REUSE_UNVERIFIED"] = "1"  # compute() runs a command
    values = {name: choices[0] for name, choices in EDITS.items()} | {"idle": ""}
    earlier = None
    for edit in [None, *random.Random(80).sample([*EDITS, *IDLE_EDITS], len(EDITS) + len(IDLE_EDITS))]:
        if edit in EDITS:
            values[edit] = EDITS[edit][1]
        elif edit:
            values["idle"] += f"{edit}\n"
            write_files(caller.directory, {f"conda/conda-meta/zlib{len(edit)}-1.3-h0_0.json": ""})
        for record in caller.directory.glob("conda/conda-meta/ffmpeg*"):
            record.unlink()
        write_files(caller.directory, {f"conda/conda-meta/{values['conda']}": ""})
        done = caller.run_source(PROGRAM.format_map(values), "--resume")
        assert done.returncode == 0, done.stderr
        results, marks = zip(*json.loads(done.stdout), strict=True)
        assert results == ([values[name] for name in EDITS],) * 2, (edit, done.stderr)
        assert (marks == earlier) == (edit in IDLE_EDITS), (edit, done.stderr)
        assert "may" not in done.stderr.replace("may have written files", "")  # compute() runs a command
        earlier = marks


STAGES = """
import logging, multiprocessing, os, sys, warnings
sys.path.append(sys.path[0] + "/site-packages")
import physics
def start_logging():
    logging.basicConfig(level=logging.INFO)
def draw(number):
    start_logging()
    warnings.filterwarnings("ignore")
    physics.OPTIONS.update(dpi=300)
    physics.set_precision(number)
    physics.plot()
def count(_):
    logging.debug("counting")
    return os.getpid()
def draw_again(digits):
    physics.OPTIONS.update(dpi=72)
    physics.set_precision(digits)
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(draw, range({}))
    pool.map(count, range(3))
    pool.map(draw_again, range(3))
"""


def test_calls_that_set_an_option_for_themselves_are_reused(caller):
    assert caller.run_source(STAGES.format(2), "--resume").returncode == 0
    messages = caller.run_source(STAGES.format(3), "--resume").stderr
    assert "Reused the results of 8 of 9 calls" in messages
    assert "may" not in messages


CHUNKS = """
import multiprocessing
def add(number, seen):
    seen.append(number)
    return sum(seen)
seen = []
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.starmap(add, [(number, seen) for number in {}], chunksize=3))
"""


def test_a_chunk_whose_calls_change_a_shared_argument_is_reused_as_a_whole(caller):
    assert caller.run_source(CHUNKS.format([1, 2, 3, 4, 5, 6]), "--resume").stdout == "[1, 3, 6, 4, 9, 15]\n"
    done = caller.run_source(CHUNKS.format([1, 2, 3, 4, 0, 6]), "--resume")
    assert done.stdout == "[1, 3, 6, 4, 4, 10]\n"
    assert "Reused the results of 3 of 6 calls" in done.stderr
    assert "may" not in done.stderr


SERIAL = """
import multiprocessing
SEEN = []
def add(number):
    SEEN.append(number)
    return sum(SEEN)
with multiprocessing.get_context("fork").Pool(1) as pool:
    print(pool.map(add, range({}), 1))
"""


def test_calls_that_build_on_each_other_in_one_process_run_again(caller):
    assert caller.run_source(SERIAL.format(3), "--resume").stdout == "[0, 1, 3]\n"
    done = caller.run_source(SERIAL.format(5), "--resume")
    assert done.stdout == "[0, 1, 3, 6, 10]\n"
    assert "because their pool has one process" in done.stderr
    assert "may" not in done.stderr


SEEDS = """
import multiprocessing, random
def start(seed):
    global RNG
    RNG = random.Random(seed)
def draw(_):
    return RNG.random()
def draw_safely(number):
    return random.Random(number).random()
multiprocessing.get_context("fork").Pool(2, start, [0]).map({}, range({}))
"""


@pytest.mark.parametrize(("function", "is_warned"), [("draw", True), ("draw_safely", False)])
def test_new_calls_may_repeat_the_numbers_of_a_generator_that_the_initializer_seeds(caller, function, is_warned):
    assert caller.run_source(SEEDS.format(function, 2), "--resume").returncode == 0
    messages = caller.run_source(SEEDS.format(function, 4), "--resume").stderr
    assert "Reused the results of 2 of 4 calls" in messages
    assert ("the same numbers from the initializer's generator" in " ".join(messages.split())) == is_warned


SET_UP = """
import multiprocessing
def set_up(value):
    global FACTOR
    FACTOR = value
def scale(number):
    return FACTOR * number if number > 9 else 0
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.apply(set_up, [10])
    pool.map(scale, range({}))
"""


def test_a_call_that_only_sets_a_global_runs_again(caller):
    assert caller.run_source(SET_UP.format(0), "--resume").returncode == 0
    messages = caller.run_source(SET_UP.format(2), "--resume").stderr
    assert "they set FACTOR for later calls" in messages
    assert "may" not in messages


OPTIONS = """
import multiprocessing
OPTIONS = dict(factor=1)
def set_up(value):
    OPTIONS["factor"] = value
def scale(number):
    return OPTIONS["factor"] * number
with multiprocessing.get_context("fork").Pool() as pool:
    pool.apply(set_up, [10])
    print(pool.map(scale, range({}), 1))
"""


def test_calls_that_change_a_global_in_place_for_later_calls_run_again(caller):
    caller.variables["SWARM_PROCESSES"] = "1"  # so that every call sees the change
    assert caller.run_source(OPTIONS.format(2), "--resume").stdout == "[0, 10]\n"
    done = caller.run_source(OPTIONS.format(4), "--resume")
    assert done.stdout == "[0, 10, 20, 30]\n"
    assert "Reused the results of 2 of 5 calls" in done.stderr


def test_new_calls_do_not_run_without_the_change_that_reused_calls_had_made(caller):
    caller.variables["SWARM_PROCESSES"] = "1"
    assert caller.run_source(OPTIONS.format(0), "--resume").stdout == "[]\n"
    failed = caller.run_source(OPTIONS.format(2), "--resume")
    assert (failed.returncode, failed.stdout) == (1, "")
    assert "run the same command again" in failed.stderr
    assert caller.run_source(OPTIONS.format(2), "--resume").stdout == "[0, 10]\n"


LARGE = """
import multiprocessing, os, sys, threading
sys.path.append(sys.path[0] + "/site-packages")
import physics, style
def compute():
    return physics.G, os.urandom(8).hex()
style.apply({})
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(*pool.apply(compute))
for thread in threading.enumerate():
    if thread.name == "pool_settings":
        thread.join()
"""


def test_settings_of_a_large_project_are_recorded_later(caller):
    write_files(caller.directory, {"style.py": "import physics\ndef apply(g): physics.G = g\n" + "#" * 200_000})
    first = caller.run_source(LARGE.format(1))
    assert caller.run_source(LARGE.format(1), "--resume").stdout == first.stdout
    assert caller.run_source(LARGE.format(2), "--resume").stdout.startswith("2 ")


PARSER = """
import multiprocessing, os
from lxml import etree
def configure():
    etree.set_default_parser(etree.XMLParser(remove_comments={}))
def count():
    return len(etree.fromstring("<a><!-- --><b/></a>")), os.urandom(8).hex()
with multiprocessing.get_context("fork").Pool(2, {}) as pool:
    print(*pool.apply(count))
"""


SCALED = """
import decimal, multiprocessing
decimal.getcontext().prec = {}
FACTOR = {}
def scale(number):
    return number * FACTOR
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(scale, [1]))
"""


def test_a_change_is_named_relative_to_the_latest_run(caller):
    caller.run_source(SCALED.format(6, 1))
    caller.run_source(SCALED.format(9, 2), "--resume")
    assert "FACTOR is not the same" in " ".join(caller.run_source(SCALED.format(9, 1), "--resume").stderr.split())


DECODER = """
import json, multiprocessing
json.loads = {}
def parse(text):
    return json.loads(text)
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(parse, ["1.10"]))
"""


def test_a_method_without_a_pickle_prevents_reuse(caller):
    assert caller.run_source(DECODER.format("json.JSONDecoder(parse_float=str).decode")).stdout == "['1.10']\n"
    assert (
        caller.run_source(DECODER.format("json.JSONDecoder(parse_float=float).decode"), "--resume").stdout == "[1.1]\n"
    )


def test_a_setting_without_a_pickle_prevents_reuse_unless_the_initializer_sets_it(caller):
    assert caller.run_source(PARSER.format(True, "configure()")).stdout.startswith("1 ")
    edited = caller.run_source(PARSER.format(False, "configure()"), "--resume")
    assert edited.stdout.startswith("2 ")
    assert "whether the setting lxml.etree.set_default_parser() has changed" in " ".join(edited.stderr.split())
    first = caller.run_source(PARSER.format(True, "configure"))
    assert caller.run_source(PARSER.format(True, "configure"), "--resume").stdout == first.stdout


FRAGILE = """
import multiprocessing, os, sys, threading
import numpy
class Node:
    def __init__(self, following):
        self.following = following
class Editing:
    def __getstate__(self):
        self.is_pickled = True
class Hanging:
    def __getstate__(self):
        threading.Event().wait()
sys.setrecursionlimit(10**6)
CHAIN = None
for _ in range(100_000):
    CHAIN = Node(CHAIN)
WINDOWS = numpy.lib.stride_tricks.sliding_window_view(numpy.arange(500_000.0), 500)
EDITING, ARGUMENT, HANGING = Editing(), Editing(), Hanging()
def edit(): return vars(EDITING), os.getpid()
def follow(): return bool(CHAIN.following), os.getpid()
def slide(): return int(WINDOWS[3, 4]), os.getpid()
def hang(): return bool(HANGING), os.getpid()
if __name__ == "__main__":
    for method, function in [("fork", edit), ("spawn", edit), ("fork", follow), ("fork", slide), %s]:
        with multiprocessing.get_context(method).Pool(2, id, [ARGUMENT if method == "fork" else 0]) as pool:
            print(*pool.apply(function))
    assert not vars(EDITING) and not vars(ARGUMENT)
    assert int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0]) < 500_000
"""


def test_digesting_globals_cannot_affect_the_program_and_a_failure_prevents_reuse(caller):
    first, second = (caller.run_source(FRAGILE % last, "--resume") for last in ("", '("fork", hang)'))
    assert (first.returncode, second.returncode) == (0, 0), first.stderr + second.stderr
    before, after = first.stdout.splitlines(), second.stdout.splitlines()
    assert [line.split()[0] for line in after] == ["{}", "{}", "True", "7", "True"]
    assert [line in before for line in after] == [True, True, False, False, False], second.stderr
