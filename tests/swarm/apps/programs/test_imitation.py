"""What a program has changed is found by comparing, and what calls leave behind is found in their source."""

import json
import subprocess
import sys

import pytest

from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from swarm.apps.programs.imitation.libraries import is_harmless_setter

LIBRARY = """
import logging, threading
LIMIT = 1
UNCHANGED = 1
OPTIONS = {"style": "plain", "nested": {"depth": 1}, "backend": object()}
PATHS = ["first"]
api_key = None
account = None
connection = "host=localhost"
headers = {}
lock = None
is_loaded = False
seen = {}
_level = 0

def load(name):
    global is_loaded
    is_loaded = seen[name] = True
    OPTIONS["backend"] = "this machine's"

def set_level(level):
    global _level
    _level = level
    load("level")

def use_theme():
    _apply({"style": "DejaVu Sans"})

def _apply(options):
    OPTIONS.update(options)

class Registry:
    def __init__(self):
        self.entries = {}
    def put(self, name, entry):
        self.entries[name] = entry
units = Registry()
late = None
windows = {}
ALIASED, RETURNED, MODES = {}, {}, {"quiet": False}

def hush():
    quiet(True)

def quiet(is_on):
    MODES["quiet"] = is_on

def add_late(name):
    global late
    late = Registry()
    late.put(name, name)

def log_in(user, password):
    global _user
    _user = (user, password)

def get_logger():
    return logging.getLogger("lib")

def get_table():
    return RETURNED

def open_window():
    windows[len(windows)] = threading.Lock()

def close_window(number):
    windows.pop(number, None)
"""
SETTINGS = """
import csv, json, sys, threading
sys.path.append(sys.path[0] + "/site-packages")
import lib
from lib import PATHS
from swarm.apps.programs.imitation.library_changes import find_changes
from swarm.apps.programs.imitation.library_sites import list_sites

def get_ipython():
    pass

def configure():
    import lib as local
    local.LIMIT = 2
    local.UNCHANGED = 1
    options = lib.ALIASED
    options["x"] = 1

configure()
lib.load("data")
lib.set_level(3)
lib.use_theme()
lib.OPTIONS["nested"]["depth"] = 4
PATHS.append("second")
csv.field_size_limit(5)
lib.api_key = "word"
lib.account = "ann:s3cr3t!pass"
lib.connection = "host=db password=Summer2024"
lib.headers["X-Lab"] = "opensesame"
lib.lock = threading.Lock()
lib.hush()
lib.log_in("alice", "Summer2024")
lib.units.put("mile", 1609)
lib.add_late("name")
table = lib.get_table()
table["y"] = 2
lib.get_logger().setLevel(10)
lib.open_window()
lib.close_window(1)

sites = list(list_sites(set(), lambda _: True))
assert not any(site.is_setter and not site.variables for site in sites)
variables = [variable for site in sites for variable in site.variables]
found = {}
for change in find_changes(variables, lambda function: function()):
    name = " ".join([str(change.variable), *change.keys])
    found[name] = "secret" if change.may_be_secret(sites) else change.data is not None
print(json.dumps(found))
"""
VALUES = """
import json, mimetypes, sys
from unittest import mock
from swarm.apps.programs.imitation import library_watch
from swarm.apps.programs.imitation.library_changes import find_changes
library_watch.watch_imports()
sys.path.append(sys.path[0] + "/site-packages")
import lib, reprlib

def apply(options, key, value):
    options[key] = value

apply(lib.OPTIONS["nested"], "depth", 4)
apply(lib.OPTIONS, "style", "DejaVu Sans")
apply(lib.ALIASED, "opensesame", 1)
apply(lib.RETURNED, "plugin", apply)
apply(lib.PATHS, 0, "Summer2024")
mock.patch.object(lib, "LIMIT", 2).start()
for name, value in {"api_key": 4711, "account": "tiger", "connection": "correct horse", "UNCHANGED": 1}.items():
    setattr(lib, name, value)
apply(vars(reprlib.aRepr), "maxlist", 3)
lib.hush()
lib.load("data")
lib.open_window()
mimetypes.init()

variables = list(library_watch.select_settings(library_watch.list_changed()))
changes = find_changes(variables, lambda function: function())
print(json.dumps({" ".join([str(one.variable), *one.keys]): one.may_be_secret([]) for one in changes}))
"""
CLASS_LIBRARY = """
FIELDS = {}
class Moving(type):
    def __new__(meta, name, bases, body):
        FIELDS[name] = body.pop("params", ())
        return super().__new__(meta, name, bases, body)
class Printing(type):
    def __repr__(cls): return "a class"
class Plugin:
    def __init_subclass__(cls): FIELDS[cls] = vars(cls).get("size")
class Command:
    commands = {}
    def __init_subclass__(cls): cls.commands[vars(cls).get("name")] = cls
class Estimator:
    def __init_subclass__(cls):
        cls.requests = {}
        cls.requests["fit"] = True
"""
CLASSES = """
import abc, dataclasses, enum, json, sys, typing
import pydantic, typing_extensions
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.imitation.definitions import Definitions
sys.path.append(sys.path[0] + "/site-packages")
import lib

class Cross(metaclass=lib.Moving): params = 15
class Blur(lib.Plugin): size = 3
class Run(lib.Command): name = "run"
class Shown(metaclass=lib.Printing): pass
class Forest(lib.Estimator): pass
class Kind(enum.IntFlag): A = 1
class Shape(abc.ABC, typing.Generic[typing.AnyStr]): pass
class Pair(typing.NamedTuple): x: int
class Row(typing_extensions.TypedDict): x: int
class Model(pydantic.BaseModel): x: int = 1
@dataclasses.dataclass
class Point: x: int

state = State()
state.search.pickle_part([Cross, Blur, Run, Shown, Forest, Kind, Shape, Pair, Row, Model, Point])
obstacles = []
Definitions(state.search, obstacles.append).check_copies()
print(json.dumps([one.remedy for one in obstacles]))
"""
EFFECTS = """
import itertools, json, random
from swarm.apps.programs.imitation.effects import Effects

TABLE, SEEN, NUMBERS = {}, [], itertools.count()
class Lazy:
    __class__ = property(lambda self: 1 / 0)
LAZY = Lazy()

def pure(x):
    SEEN = [LAZY]
    SEEN.append(TABLE[x])
def assign():
    global model
    model = 1
def indirect():
    assign()
    TABLE["key"] = next(NUMBERS)
def draw():
    return random.gauss(model)
class Config:
    def load(self):
        self.apply(5)
    def apply(self, rate):
        self.rate = rate
    def read_rate(self):
        return self.rate
LOADED, KEPT = Config(), Config()
def reset(values, copied):
    copied = dict(copied)
    copied.clear()
    values.clear()
def passing():
    LOADED.load()
    reset(copied=TABLE, values=SEEN)
    return KEPT.read_rate()

def describe(function):
    effects = Effects(function)
    return [sorted(map(str, names)) for names in (effects.read, effects.assigned, effects.changed, effects.draws)]
print(json.dumps({function.__name__: describe(function) for function in (pure, indirect, draw, passing)}))
"""


def run(directory, *arguments):
    command = [sys.executable, *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.slow
def test_the_changes_of_the_program_are_found_but_not_those_of_the_library(tmp_path):
    write_files(tmp_path, {"site-packages/lib.py": LIBRARY, "main.py": SETTINGS})
    assert run(tmp_path, "main.py") == {
        "csv.field_size_limit()": True,
        "lib.ALIASED x": True,
        "lib.LIMIT": True,
        "lib.MODES quiet": True,
        "lib.OPTIONS nested depth": True,
        "lib.OPTIONS style": True,
        "lib.PATHS": True,
        "lib.RETURNED y": True,
        "lib._level": True,
        "lib.account": "secret",
        "lib.api_key": "secret",
        "lib._user": "secret",
        "lib.connection": "secret",
        "lib.headers X-Lab": "secret",
        "lib.late.entries": False,
        "lib.lock": False,
        "lib.units.entries mile": True,
    }


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["main.py"], ["-c", EFFECTS, "argument"]], ids=["script", "command"])
def test_effects_include_those_of_callees_but_not_local_variables(tmp_path, arguments):
    write_files(tmp_path, {"main.py": EFFECTS})
    assert run(tmp_path, *arguments) == {
        "pure": [["LAZY", "TABLE"], [], [], []],
        "indirect": [["TABLE"], ["model"], ["NUMBERS", "TABLE"], []],
        "draw": [["model"], [], [], ["random"]],
        "passing": [["KEPT", "LOADED", "SEEN", "TABLE"], [], ["LOADED", "SEEN"], []],
    }


@pytest.mark.slow
def test_values_show_the_changes_that_no_statement_names_and_only_published_texts_are_sent(tmp_path):
    write_files(tmp_path, {"site-packages/lib.py": LIBRARY, "main.py": VALUES})
    sent = ["lib.LIMIT", "lib.MODES quiet", "lib.OPTIONS nested depth", "lib.OPTIONS style", "reprlib.aRepr.maxlist"]
    secret = ["lib.ALIASED opensesame", "lib.PATHS", "lib.account", "lib.api_key", "lib.connection"]
    assert run(tmp_path, "main.py") == dict.fromkeys(sent, False) | dict.fromkeys(secret, True)


@pytest.mark.slow
def test_only_the_classes_that_a_library_may_keep_elsewhere_stay_here(tmp_path):
    write_files(tmp_path, {"site-packages/lib.py": CLASS_LIBRARY, "main.py": CLASSES})
    remedy = "To let workers help, move {} to a module, and import it from there."
    assert run(tmp_path, "main.py") == [remedy.format(name) for name in ("Cross", "Blur", "Run")]


LEXERS = """
import json, swarm.apps.programs.core
from http import HTTPStatus
from pygments.lexers import JsonLexer, PythonLexer
from swarm.apps.programs.pickles.layers import LayerPickler
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.imitation.definitions import Definitions

LEXERS = [PythonLexer()]
own = State()
own.snapshot.keep()
own.search.pickle_part({})
sent = State(origin=own, uses_keeper=True)
sent.search.follow(own.search)
LayerPickler(sent).take_layer()
obstacles = []
Definitions(sent.search, obstacles.append).check_copies()
print(json.dumps([one.cause for one in obstacles]))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "is_refused"),
    [("LEXERS[0]", True), ("lambda: LEXERS", True), ("(lambda: PythonLexer(), JsonLexer(), HTTPStatus.OK)", False)],
)
def test_an_object_stays_here_if_creating_it_has_completed_its_class(tmp_path, call, is_refused):
    write_files(tmp_path, {"main.py": LEXERS.format(call)})
    cause = "an object whose class would lack an attribute on workers (PythonLexer._tokens)"
    assert run(tmp_path, "main.py") == ([cause] if is_refused else [])


CONTEXT = """
import json, sys
sys.path.append(sys.path[0] + "/site-packages")
from swarm.apps.programs.imitation.library_sites import list_sites
from mpmath import *
mp.dps = 30
mp.trap_complex = True
print(json.dumps([str(site.target) for site in list_sites(set(), bool)]))
"""


def test_all_settings_of_mpmath_are_found_except_the_precision_which_is_an_option(tmp_path):
    write_files(tmp_path, {"site-packages/mpmath.py": "class Context: pass\nmp = Context()", "main.py": CONTEXT})
    assert run(tmp_path, "main.py") == ["mpmath.mp.trap_complex"]


def test_harmless_setters_are_recognized_by_whole_words():
    harmless = ["set_num_threads", "setNumThreads", "set_nthreads", "setLogLevel", "set_loglevel", "set_logger"]
    harmless += ["disable_warnings", "set_verbosity_error", "disable_progress_bar", "set_start_method", "setproctitle"]
    others = ["set_catalog", "set_topology", "set_log_base", "set_dialog", "set_progression", "setlocale"]
    assert list(filter(is_harmless_setter, harmless + others)) == harmless
