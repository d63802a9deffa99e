"""The ``@swarm.task`` decorator."""

import runpy
import types

import pytest

import swarm
from swarm.apps.functions.definitions import get_definition
from swarm.apps.functions.source import list_guarded_globals
from swarm.content.locations import name_module
from swarm.errors import ConfigurationError

SOURCE = "import swarm\nRATE = 2\n\n@swarm.task\ndef double(x):\n    return RATE * x\n"
MAIN = '\n\nif __name__ == "__main__":\n    print(1)\n'


def read_version(path, source):
    path.write_bytes(source.encode())
    function = runpy.run_path(str(path))["double"]
    assert function(0) == 0
    return get_definition(function).version


def test_default_version_covers_the_module_except_its_main_block(tmp_path):
    same = [SOURCE, SOURCE.replace("\n", " \r\n"), "\ufeff" + SOURCE, SOURCE + MAIN, SOURCE + MAIN + "    print(2)\n"]
    versions = {read_version(tmp_path / f"same{index}.py", source) for index, source in enumerate(same)}
    assert len(versions) == 1
    changed = [SOURCE.replace("* x", "* x * x"), SOURCE.replace("= 2", "= 3"), SOURCE + MAIN + "else:\n    RATE = 3\n"]
    for index, source in enumerate(changed):
        assert read_version(tmp_path / f"changed{index}.py", source) not in versions


def test_script_is_named_under_pdb():
    script = types.ModuleType("__main__")
    script.__file__ = __file__
    del script.__spec__
    assert name_module(vars(script)) == "test_definitions"


def test_version_can_be_given(tmp_path):
    assert read_version(tmp_path / "a.py", SOURCE.replace(".task", ".task(version='7')")) == "7"


@pytest.mark.parametrize("options", [{"timeout": 0}, {"timeout": "5s"}, {"attempts": 21}, {"version": 2}])
def test_invalid_options_are_named(options):
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        swarm.task(**options)


@pytest.mark.parametrize(("checkpoint", "away"), [(False, "1h"), (True, "soon"), (True, 0), (True, "8d"), (True, True)])
def test_invalid_away_is_rejected(checkpoint, away):
    with pytest.raises(ConfigurationError, match="away"):
        swarm.task(checkpoint=checkpoint, away=away)


def test_checkpoint_raises_the_default_timeout():
    long = get_definition(swarm.task(checkpoint=True, away="12h")(lambda: None))
    assert (long.timeout_s, long.away_s) == (7 * 86_400, 12 * 3600)
    assert get_definition(swarm.task(lambda: None)).timeout_s == 300


def test_only_functions_that_return_a_value_are_accepted():
    def numbers():
        yield 1

    with pytest.raises(ConfigurationError, match="generator"):
        swarm.task(numbers)
    with pytest.raises(ConfigurationError, match="takes a function, not 60"):
        swarm.task(60)


def test_globals_that_the_main_guard_changes_are_found(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(
        "SCALE = OFFSET = OTHER = x = 1\n"
        "def prepare(): global SCALE; SCALE = 10\n"
        "def shift(x): return [x + OFFSET for _ in 'a']\n"
        "def scale(x): return shift(x) * SCALE * len(only_guarded)\n"
        "if __name__ == '__main__':\n"
        "    SCALE = OTHER = x = only_guarded = 10\n"
        "    OFFSET += 1\n"
        "    def shift(x): return x\n"
    )
    namespace = {"__name__": "script"}
    exec(compile(script.read_text(), script, "exec"), namespace)  # noqa: S102
    assert list_guarded_globals(namespace["scale"]) == ["shift"]  # the others still have their first values
    namespace.update(SCALE=10, OFFSET=2)
    assert list_guarded_globals(namespace["scale"]) == ["OFFSET", "SCALE", "shift"]
    assert list_guarded_globals(namespace["scale"], namespace["prepare"]) == ["OFFSET", "shift"]
    assert list_guarded_globals(namespace["shift"]) == ["OFFSET", "shift"]
