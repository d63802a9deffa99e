"""Small programs with process pools, assembled at random from the parts in ``parts.toml``."""

from __future__ import annotations

import dataclasses
import random
import re
import string
import textwrap
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path

OWN_LANE = "own-lane"
BOTH_LANES = "both-lanes"
RESUMED = "resumed"
#: Workers join late and a kill comes partway, so those modes need more calls.
CALLS = {OWN_LANE: (3, 8, 13, 24, 40, 70), BOTH_LANES: (48, 60, 75), RESUMED: (24, 33, 48)}
#: Calls below a millisecond take another path than longer ones.
SHORT_PAUSES_S = (0, 0.003, 0.02)
SECOND_STEP_SHARE = 0.3
LOCAL_WEIGHT = 0.25
#: A program with all of these tags has no definite outcome.
UNPREDICTABLE = ({"fails", "abandons", "every-call"}, {"fails", "abandons", "pool", "kills"})
MODULE = re.compile(
    r"(?<![\w.])(collections|concurrent\.futures|contextlib|copy|dataclasses|decimal|fractions|functools|heapq|joblib"
    r"|logging|mmap|multiprocessing|numpy|operator|os|pathlib|queue|random|reprlib|shutil|signal|subprocess|sys"
    r"|threading|time|types)\.\w"
)
PROGRAM = r"""
$top


def work(number, shared):
    time.sleep($pause_s)
    values = [number]
    $call
    return values


def report(*values):
    os.write(1, f"{values}\n".encode())  # a fork would copy the buffer of sys.stdout


@contextlib.contextmanager
def reporting_errors():
    try:
        yield
    except (Exception, SystemExit) as error:
        report(type(error).__name__, str(error), getattr(error, "row", None))


def main():
    os.makedirs("out", exist_ok=True)
    shared = $argument
    $setup
    $ending
    $after


if __name__ == "__main__":
    main()
"""
STEP = """\
$before_step
numbers = $numbers
function, rows = $carrier
with reporting_errors():
    $step
"""


@dataclasses.dataclass(frozen=True)
class Part:
    """One choice, such as a start method, and the code that it adds to a program.

    Attributes:
        weight: Its frequency, relative to the other parts of its kind.
        tags: The properties that it gives the program.
        needs: The tags that earlier parts must have given.
        excludes: The tags that no part may give.
        value: The code for its kind's placeholder.
        top: Definitions at the top level.
        setup: Statements before the pool is created.
        option: Keyword arguments of the pool.
        initializer: Statements of the pool's initializer.
        initarg: The initializer's argument.
        before_step: Statements before each step.
        step: Statements that call ``function`` with each of ``rows``.
        call: Statements of each call.
        after: Statements after the pool has ended.
    """

    kind: str
    name: str
    weight: float = 1
    tags: Sequence[str] = ()
    needs: Sequence[str] = ()
    excludes: Sequence[str] = ()
    value: str = ""
    top: str = ""
    setup: str = ""
    option: str = ""
    initializer: str = ""
    initarg: str = ""
    before_step: str = ""
    step: str = ""
    call: str = ""
    after: str = ""


PARTS = {
    kind: [Part(kind, name, **fields) for name, fields in parts.items()]
    for kind, parts in tomllib.loads(Path(__file__).with_name("parts.toml").read_text()).items()
}


def fill(template: str, values: Mapping[str, object]) -> str:
    """Replace the given placeholders. One that has a line to itself is a block, which is indented or omitted."""
    lines = []
    for line in template.splitlines():
        block = re.fullmatch(r"( *)\$(\w+)", line)
        if block and block[2] in values:
            lines += textwrap.indent(str(values[block[2]]), block[1]).splitlines()
        else:
            lines.append(string.Template(line).safe_substitute(values))
    return "\n".join(lines)


class Program:
    """The program of a seed and a mode.

    Attributes:
        calls: The number of calls in each step.
        short_pause_s: The duration of a call, unless the mode needs a longer one.
        kill_after: The number of finished calls at which a run is killed, if it is to be resumed.
    """

    def __init__(self, seed: int, mode: str) -> None:
        rng = random.Random(f"{mode} {seed}")
        self.seed = seed
        self.mode = mode
        self.tags = {mode}
        self.parts: list[Part] = []
        for kind in PARTS:
            self._choose(kind, rng)
            if kind == "method" and rng.random() < SECOND_STEP_SHARE:
                self._choose(kind, rng)
        self._methods = [part for part in self.parts if part.step]
        self.calls = rng.choice(CALLS[mode])
        self.short_pause_s = rng.choice(SHORT_PAUSES_S)
        self.kill_after = int(self.calls * len(self._methods) * rng.uniform(0.3, 0.7))
        chunksize = rng.choice((1, 2, 3, 5))
        self._numbers = {
            "processes": rng.choice((2, 2, 3)),
            "chunksize": chunksize,
            "chunks": rng.choice(("", f", chunksize={chunksize}")),
            "small": rng.randint(2, 5),
            "any": rng.randrange(self.calls),
            "late": rng.randrange(self.calls // 2, self.calls),
        }
        if "renews" in self.tags:  # the default size depends on how many processes exist at that moment
            self._numbers["chunks"] = f", chunksize={chunksize}"

    def describe(self) -> str:
        return " ".join(part.name for part in self.parts if not part.name.startswith("no-"))

    def compute_pause_s(self, total_s: float) -> float:
        """Return the duration of a call with which the program takes about ``total_s`` under python."""
        return round(total_s * self._numbers["processes"] / (self.calls * len(self._methods)), 3)

    def write(self, pause_s: float) -> str:
        """Return the source. Its outcome does not depend on ``pause_s``."""
        values = {part.kind: part.value for part in self.parts}
        values |= {field: "\n".join(self._collect(field)) for field in ("setup", "before_step", "call", "after")}
        definitions = self._collect("top")
        options = self._collect("option")
        if statements := "\n".join(self._collect("initializer")):
            definitions.append("def initialize(argument=None):\n" + textwrap.indent(statements, "    "))
            options.append("initializer=initialize")
            options += [f"initargs=({argument},)" for argument in self._collect("initarg")]
        steps = []
        for index, method in enumerate(self._methods):
            numbers = range(index * self.calls, (index + 1) * self.calls)
            steps.append(fill(STEP, values | {"numbers": numbers, "step": method.step}))
        pool = fill(values["interface"], {"options": ", ".join(["", *options])})
        values["ending"] = fill(values["ending"], {"pool": pool, "steps": "\n".join(steps)})
        values["top"] = "\n\n\n".join(definitions)
        body = fill(fill(PROGRAM, values), self._numbers | {"pause_s": pause_s})
        imports = "".join(f"import {name}\n" for name in sorted(set(MODULE.findall(body))))
        return f"# {self.describe()}\n{imports}{body}\n"

    def _collect(self, field: str) -> list[str]:
        return [code.rstrip() for part in self.parts if (code := getattr(part, field))]

    def _choose(self, kind: str, rng: random.Random) -> None:
        candidates = [part for part in PARTS[kind] if self._fits(part)]
        if candidates:
            [part] = rng.choices(candidates, [self._weigh(part) for part in candidates])
            self.parts.append(part)
            self.tags |= {part.name, *part.tags}

    def _fits(self, part: Part) -> bool:
        tags = self.tags | {part.name, *part.tags}
        if any(tags.intersection(other.excludes) for other in [*self.parts, part]):
            return False
        if any(combination <= tags for combination in UNPREDICTABLE):
            return False
        return self.tags.issuperset(part.needs)

    def _weigh(self, part: Part) -> float:
        if self.mode == BOTH_LANES and "local" in part.tags:
            return part.weight * LOCAL_WEIGHT
        return part.weight
