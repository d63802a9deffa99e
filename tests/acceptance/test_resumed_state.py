"""``--resume`` compares the state that calls inherit from the program, and from each other."""

import json
import random
import sys

import pytest

from tests.acceptance.test_own_lane import User
from tests.package_index import write_files

LIBRARIES = {
    "site-packages/physics.py": """
G = 9.81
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

def compute(_):
    try:
        warnings.warn("careful")
        action = "ignore"
    except UserWarning:
        action = "error"
    conda = subprocess.getoutput("cd $(echo conda)/conda-meta; ls ffmpeg*")
    level = logging.getLogger().getEffectiveLevel()
    return [physics.G, physics.OPTIONS["dpi"], physics._precision, action, level, FACTOR, conda], os.urandom(8).hex()

if {constant} != 9.81:
    physics.G = {constant}
physics.OPTIONS.update(dpi={option})
physics.set_precision({setter})
warnings.simplefilter({filter!r})
logging.basicConfig(level={level})
with multiprocessing.get_context("fork").Pool(1) as pool:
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
}
#: These change nothing that calls can see.
IDLE_EDITS = ("import noisy; noisy.COLOR = 1", "physics.plot(); physics.figures.clear(); physics.G = 9.81")


@pytest.fixture
def user(tmp_path):
    write_files(tmp_path, LIBRARIES)
    user = User(tmp_path, sys.prefix)
    user.variables["PATH"] += f":{tmp_path}/conda/bin"
    return user


def test_only_an_edit_that_calls_can_see_repeats_them(user):
    values = {name: choices[0] for name, choices in EDITS.items()} | {"idle": ""}
    earlier = None
    for edit in [None, *random.Random(80).sample([*EDITS, *IDLE_EDITS], len(EDITS) + len(IDLE_EDITS))]:
        if edit in EDITS:
            values[edit] = EDITS[edit][1]
        elif edit:
            values["idle"] += f"{edit}\n"
            write_files(user.home, {f"conda/conda-meta/zlib{len(edit)}-1.3-h0_0.json": ""})
        for record in user.home.glob("conda/conda-meta/ffmpeg*"):
            record.unlink()
        write_files(user.home, {f"conda/conda-meta/{values['conda']}": ""})
        done = user.run(PROGRAM.format_map(values), "--resume")
        assert done.returncode == 0, done.stderr
        results, marks = zip(*json.loads(done.stdout), strict=True)
        assert results == ([values[name] for name in EDITS],) * 2, (edit, done.stderr)
        assert (marks == earlier) == (edit in IDLE_EDITS), (edit, done.stderr)
        assert "may" not in done.stderr
        earlier = marks


SEEDS = """
import multiprocessing, os, random, sys
CACHE = {{}}
def start(seed):
    global RNG
    RNG = random.Random(seed)
def reseed():
    random.seed(os.getpid())
def draw(_):
    return random.random()
def draw_own(_):
    return RNG.random()
def draw_safely(number):
    CACHE[number] = CACHE.get(number, 0)
    random.seed(number)
    return random.random()
def set_up(value):
    global FACTOR
    FACTOR = value
def scale(number):
    return FACTOR * number if number > 9 else 0
def run(function, *initializer):
    with multiprocessing.get_context("fork").Pool(2, *initializer) as pool:
        pool.map(function, range({count}))
    print("ran", function.__name__, file=sys.stderr)
run(draw_safely, start, [0])
run(draw, reseed)
run(draw_own, start, [0])
run(draw, random.seed, [0])
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.apply(set_up, [10])
    pool.map(scale, range({count} - 2))
"""


def test_new_calls_are_warned_of_the_state_that_reused_calls_have_not_left(user):
    assert user.run(SEEDS.format(count=2), "--resume").returncode == 0
    done = user.run(SEEDS.format(count=4), "--resume")
    *harmless, own, shared, last = done.stderr.split("ran draw")
    assert "may" not in "".join(harmless)
    assert "the same numbers from RNG" in own, done.stderr
    assert "the same numbers from random" in shared
    assert "scale() reads FACTOR, but the reused calls of" in last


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


def test_settings_of_a_large_project_are_recorded_later(user):
    write_files(user.home, {"style.py": "import physics\ndef apply(g): physics.G = g\n" + "#" * 200_000})
    first = user.run(LARGE.format(1))
    assert user.run(LARGE.format(1), "--resume").stdout == first.stdout
    assert user.run(LARGE.format(2), "--resume").stdout.startswith("2 ")
