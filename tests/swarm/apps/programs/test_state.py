"""A new process that loads a program's layers gives the results that a fork would."""

import pickle
import subprocess
import sys
from types import SimpleNamespace

import pytest

from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from swarm.apps.functions.pool.processes import Processes
from swarm.apps.functions.privacy.variables import list_variables
from swarm.apps.programs.files.rules import build_layout
from swarm.apps.programs.job.swarms import OtherMachines
from swarm.apps.programs.launcher.broker import Budget
from swarm.apps.programs.options import parse_options
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.routing import Router
from swarm.errors import ApiError, ConfigurationError
from swarm.wire.workers import KindSupport

SENDER = """
import pickle, subprocess, sys, types
from swarm.apps.programs.pickles import restrictions
from swarm.apps.programs.guest import runner
from swarm.apps.programs.encoding import settings
from swarm.apps.programs.pickles import state
from swarm.apps.programs.pickles.layers import LayerPickler

class Sender:
    def __init__(self):
        self.pickler = LayerPickler(state.State(types.SimpleNamespace(check=lambda *_: None)))
        self.layers = [self.pickler.pickle_step(runner.begin, settings.read_settings({}))]
        self.calls = []

    def add(self, function):
        call = self.pickler.state.search.pickle_part((function, None)).data
        try:
            self.layers += [layer.data for layer in [self.pickler.take_layer()] if layer]
        except restrictions.NeedsThisMachine as reason:
            print(reason, flush=True)
        else:
            rows = pickle.dumps([(0, [], pickle.dumps(((), {})))])
            self.calls.append(([call], rows, 1, [*self.layers], [], False, 1))

    def run(self):
        subprocess.run([sys.executable, __file__], input=pickle.dumps(self.calls), check=True)

if __name__ == "__main__":
    for arguments in pickle.load(sys.stdin.buffer):
        runner.run(*arguments)
"""
PROGRAM = """
import sys, threading
import lib, sender

def make_counter():
    count = 0
    def add():
        nonlocal count
        count += 1
    return add, lambda: count

def initialize():
    global data
    data = "initialized"

class Plugin: pass
class First(Plugin): pass
class Second(Plugin): pass

add, get = make_counter()
local = threading.local()
local.value = 7
lib.Model.predict = lambda self: "replaced"
indirect = "found"
with open(__file__) as file:
    pass

sys.pool = sender.Sender()
sys.pool.add(initialize)
data = "the parent's"
sys.pool.add(lambda: print(data, add(), get(), local.value, lib.Model().predict()))
sys.pool.add(lambda: print([kind.__name__ for kind in Plugin.__subclasses__()]))
sys.pool.add(lambda: print(getattr(sys.modules[__name__], "indi" + "rect", None)))
sys.pool.run()

class Registered:
    def __init_subclass__(cls): pass
class Third(Registered): pass
sys.pool.add(lambda: Third())
"""


def run_program(directory, program, library=""):
    write_files(directory, {"sender.py": SENDER, "program.py": program, "lib.py": library})
    command = [sys.executable, directory / "program.py"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_indirect_uses_of_globals_work_as_after_a_fork(tmp_path):
    library = "class Model:\n  def predict(self): return 'original'"
    assert run_program(tmp_path, PROGRAM, library) == [
        "initialized None 1 7 replaced",
        "['First', 'Second']",
        "found",
        "a class of the main module with its own metaclass or __init_subclass__ (Third)",
    ]


@pytest.mark.slow
def test_a_function_keeps_its_file_name_and_can_use_eval_beside_a_global_pool(tmp_path):
    program = """
import concurrent.futures, sender, sys
if __name__ == "__main__":
    executor = concurrent.futures.ProcessPoolExecutor()
sys.pool = sender.Sender()
sys.pool.add(lambda: print(eval("1 + 1"), sys._getframe().f_code.co_filename))
sys.pool.run()
"""
    assert run_program(tmp_path, program) == [f"2 {tmp_path / 'program.py'}"]


@pytest.mark.slow
def test_options_of_libraries_are_sent_once_and_a_disk_cache_stays_here(tmp_path):
    program = """
import joblib, numpy, pandas, sender
numpy.seterr(divide="raise")
numpy.set_printoptions(precision=2)
pandas.set_option("display.max_rows", None)
cached = joblib.Memory(__file__ + ".cache").cache(lambda: 1)
pool = sender.Sender()
pool.add(lambda: print(numpy.array([1 / 3]), numpy.seterr(divide="ignore")["divide"]))
pool.add(lambda: print(pandas.get_option("display.max_rows"), numpy.geterr()["divide"]))
pool.run()
pool.add(lambda: cached())
"""
    assert run_program(tmp_path, program) == ["[0.33] raise", "None ignore", "a joblib.Memory cache (cached)"]


@pytest.mark.slow
def test_a_later_layer_keeps_the_warning_filters_of_an_initializer(tmp_path):
    program = """
import sender, warnings
index = 0
pool = sender.Sender()
pool.add(lambda: warnings.simplefilter("error"))
pool.add(lambda: print(warnings.filters[index][0]))
pool.run()
"""
    assert run_program(tmp_path, program) == ["error"]


@pytest.mark.slow
def test_names_imported_from_mpmath_share_its_context(tmp_path):
    context = """
import sys, types
class Module(types.ModuleType): pass
class Context: prec = 53
sys.modules["mpmath"].__class__ = Module
mp = Context()
get_precision = (lambda context: lambda: context.prec)(mp)
"""
    write_files(tmp_path / "site-packages/mpmath", {"__init__.py": "from .context import *", "context.py": context})
    program = """
import sender, sys
sys.path.append(sys.path[0] + "/site-packages")
if __name__ == "__main__":
    import mpmath
    from mpmath import get_precision, mp
mp.prec = 100
pool = sender.Sender()
pool.add(lambda path=sys.path: sys.path.extend(path))
pool.add(lambda: print(mpmath.mp.prec, setattr(mp, "prec", 9), get_precision(), mpmath.mp.prec))
pool.run()
"""
    assert run_program(tmp_path, program) == ["100 None 9 9"]


@pytest.mark.slow
def test_a_nested_class_keeps_its_qualified_name(tmp_path):
    program = """
import sender
class Outer:
    class Inner: pass
pool = sender.Sender()
pool.add(lambda: print(Outer.Inner))
pool.run()
"""
    assert run_program(tmp_path, program) == ["<class '__main__.Outer.Inner'>"]


@pytest.mark.skipif(sys.version_info < (3, 12), reason="it needs the type statement")
def test_type_aliases_keep_their_names_and_values(tmp_path):
    program = """
import sender
type Tree = list[Tree] | int
type Pair[T] = tuple[T, T]
type Unknown = OnlyForTypeCheckers
def show[**P](tree: Tree = 0, pair: Pair[int] = (), other: Unknown = None):
    print(Tree.__module__, Tree.__value__, Pair[int], show.__annotations__["tree"] is Tree)
pool = sender.Sender()
pool.add(show)
pool.run()
"""
    (line,) = run_program(tmp_path, program)
    assert line.replace("__main__.", "") == "__main__ list[Tree] | int Pair[int] True"


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info < (3, 14), reason="it needs deferred annotations")
def test_a_fingerprint_changes_with_an_annotation_but_not_when_that_is_read(tmp_path):
    program = """
import contextlib, dataclasses, typing
from swarm.apps.programs.pickles.state import State
def digest():
    state = State()
    state.search.pickle_part(lambda: Item)
    state.digest_globals()
    return state.fingerprints
for source in (
    "class Item: x: {}",
    "class Item: x: {}; y: Hidden",
    "class Item(typing.TypedDict): x: {}",
    "class Item(typing.NamedTuple): x: {}; y: Hidden",
    "@dataclasses.dataclass\\nclass Item: x: Item | {}",
    "def Item(x: {}): pass",
    "def Item(x: {}, y: Hidden): pass",
    "type Item = Hidden[{}]",
):
    exec(source.format("str"))
    other = digest()
    exec(source.format("int"))
    unread = digest()
    with contextlib.suppress(AttributeError, NameError):
        Item.__annotations__
    print(other != unread == digest())
"""
    assert run_program(tmp_path, program) == ["True"] * 8


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info < (3, 14), reason="it needs deferred annotations")
def test_classes_of_libraries_and_of_factories_keep_deferred_annotations(tmp_path):
    library = """
Name = str
def create(kind):
    class Local:
        size: kind
        name: Name
        other: Hidden
        def method(self, name: Name) -> Hidden: pass
    return Local
"""
    program = """
import annotationlib, attrs, inspect, lib, pydantic, sender
@attrs.define
class Tree:
    children: list[Tree]
    other: Hidden = None
class Model(pydantic.BaseModel):
    size: int
    parent: Model | None = None
Local = lib.create(int)
def show():
    print(Tree([]), inspect.get_annotations(Model)["size"], repr(Model(size="1", parent={"size": 2})))
    for owner in (Local, Local.method, Tree):
        values = annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF).values()
        print(*(getattr(value, "__forward_arg__", value) for value in values))
show()
pool = sender.Sender()
pool.add(show)
pool.run()
"""
    lines = run_program(tmp_path, program, library)
    assert (len(lines), lines[:4]) == (8, lines[4:])


@pytest.mark.slow
def test_a_model_keeps_its_validators(tmp_path):
    program = """
import pydantic, sender
class Range(pydantic.BaseModel):
    low: int
    @pydantic.model_validator(mode="before")
    @classmethod
    def add_default(cls, values):
        return {"low": 9} | values
pool = sender.Sender()
pool.add(lambda: print(Range()))
pool.run()
"""
    assert run_program(tmp_path, program) == ["low=9"]


@pytest.mark.slow
def test_quoted_annotations_bring_their_types_but_no_data(tmp_path):
    program = """
import sender, typing
password = "hunter2"
Names = list[str]
def upload(): return password
def greet(names: "Names", word: typing.Literal["password", "upload"], mode: "typing.Literal['upload']"): pass
pool = sender.Sender()
pool.add(lambda: print(typing.get_type_hints(greet)["names"], "password" in vars(__import__("__main__"))))
pool.run()
"""
    assert run_program(tmp_path, program) == ["list[str] False"]


@pytest.mark.slow
def test_classes_that_running_the_script_would_duplicate_are_found(tmp_path):
    program = """
import enum, sender, struct
Kind = enum.Enum("Kind", "A")
PLAIN = struct.Struct("<i")
FORMATS = {Kind.A: PLAIN}
pool = sender.Sender()
pool.add(lambda: Kind.A)
pool.add(lambda: (PLAIN, FORMATS))
print(pool.pickler.redefined)
"""
    assert run_program(tmp_path, program) == ["['FORMATS']"]


def test_variables_that_jupyter_sets_are_sent_only_if_they_are_named():
    assert "PAGER" not in list_variables([], {"PAGER": "another"})
    assert "PAGER" in list_variables(["PAGER"], {"PAGER": "another"})


def create_place(count):
    processes = Processes(max_workers=count, context=None, initializer=None, initargs=())
    recorder = SimpleNamespace(runs=SimpleNamespace(hash_seed=1))
    pool = PoolSettings(
        processes, parse_options(), Placement.WORKERS, build_layout((), ()), recorder, Router(Placement.WORKERS)
    )
    return OtherMachines(pool, {})


def test_secret_variables_are_recognized_by_their_names_and_within_others(monkeypatch):
    secrets = {"API_KEY_2": "a1b2c3d4e5", "GH_PAT": "f6a7b8c9d0", "LAB_URL": "https://lab.example/a1b2c3d4e5/"}
    for name, value in (secrets | {"SORT_KEY": "timestamp", "LAB_MODE": "fast"}).items():
        monkeypatch.setenv(name, value)
    settings = create_place(None).read_settings(Globals(has_options=False))
    sent = settings.values["variables"]
    assert sent["LAB_MODE"] == "fast"
    assert sent.keys().isdisjoint(secrets)
    settings.check(pickle.dumps("fromtimestamp"), "a call")
    for value in (*secrets.values(), "-----BEGIN " + "PRIVATE KEY-----\nMIIE"):
        with pytest.raises(ConfigurationError, match="so it was not sent"):
            settings.check(pickle.dumps({"header": f"Bearer {value}"}), "a call")


@pytest.mark.parametrize(("count", "expected"), [(None, 20), (10_000, 20), (1, 1)])
def test_a_count_of_workers_describes_one_machine(count, expected):
    support = KindSupport(workers=2, may_send_code=True, cores=(4, 16))
    run = SimpleNamespace(client=SimpleNamespace(kind_support=lambda *_, **__: support))
    place = create_place(count)
    assert place.census.wait_for_processes(run) == expected


def test_a_budget_covers_all_jobs_of_a_program_but_not_their_cancelled_tasks():
    stored = [SimpleNamespace(status=status, reward_wei="10") for status in ("completed", "cancelled")]
    client = SimpleNamespace(submit=lambda tasks, job: len(tasks), tasks=lambda job: stored)
    budget = Budget(30)
    assert budget.submit(client, stored, "first") == 2
    with pytest.raises(ApiError, match="exceed its --budget"):
        budget.submit(client, stored, "second")
    budget.end_job(client, "first")
    assert budget.submit(client, stored, "second") == 2
