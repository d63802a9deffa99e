"""A change to an argument that the calls of a chunk share is found in their source."""

import pytest

from tests.package_index import write_files
from tests.swarm.dropin.test_imitation import run

#: Following every path through these would take hours.
STEPS = "\n".join(f"def step_{number}(job): return " + f"step_{number + 1}(job), " * 100 for number in range(5))
PROGRAM = """
import collections, dataclasses, functools, heapq, json, random
from swarm.dropin.pickles.shared_arguments import find_change, list_shared

@dataclasses.dataclass
class Job:
    number: int
    config: dict
    def log(self):
        self.config["seen"].append(self.number)
    def renumber(self):
        self.number += 1
class Record:
    __slots__ = ()
    def __getattr__(self, name):
        raise KeyError(name)
def fill(values):
    values += [1]
def spread(row, config):
    config["count"] += 1

def changes_unpacked(job):
    row, config = job
    config["seen"].append(row)
def changes_indexed(job):
    del job[1]["count"]
def changes_in_callee(job):
    fill(values=job[1].get("seen"))
def changes_starred(job):
    return spread(*job)
def changes_with_library(job):
    heapq.heappush(job[1]["seen"], 1)
def changes_generator(job):
    return [job[1]["generator"].random() for _ in range(2)]
def changes_missing_item(job):
    job[1]["groups"][3].append(1)
def changes_in_loop(job):
    for name, value in job[1].items():
        value.clear()
def changes_unless_copied(job):
    config = job[1]
    if job[0]:
        config = dict(config)
    return config.pop("count")
def changes_in_method(job):
    job[0]["job"].log()
def changes_and_returns(job):
    job[1]["count"] = 1
    return 1, job[1]
def changes_chosen_generator(job):
    generator = job[1]["generator"] if job[0] else random.Random()
    return generator.random()
def changes_and_returns_copy(job):
    job[1]["count"] = 1
    return {**job[1], "score": 1}
def score(index, rows):
    rows[index]["score"] = 1
    return rows[index]
def score_all(index, rows):
    score(index, rows)
    return rows

def keeps_either_copy(job):
    config = job[1]
    if job[0]:
        config = dict(config)
    else:
        config = {}
    config["count"] = 1
def keeps_own_row(job):
    row, config = job
    row["count"] = config["count"]
    row["job"].renumber()
    return config
STEPS
def keeps_in_many_branches(job):
    return step_0(job)
def keeps_copy(job):
    config = job[1].copy()
    config["count"] = 1
def keeps_scalar(job):
    count = job[1]["count"]
    count += 1
    return json.dumps(job[1]), sorted(job[1]["seen"]), keeps_scalar(job)

found = {}
for name, function in list(globals().items()):
    if name.startswith(("changes", "keeps")):
        config = {"seen": [], "count": 0, "generator": random.Random(), "groups": collections.defaultdict(list)}
        jobs = [({"job": Job(number, config), "record": Record()}, config) for number in range(2)]
        found[name] = find_change(function, jobs[:1], {}, list_shared(jobs))
bound = functools.partial(spread, config={"count": 0})
found["changes_bound"] = find_change(bound, [1], {}, [bound])
for name, function in [("changes_own_item", score), ("changes_and_returns_items", score_all)]:
    bound = functools.partial(function, rows=[{}, {}])
    found[name] = find_change(bound, [1], {}, [bound])
print(json.dumps(found))
""".replace("STEPS", STEPS)


@pytest.fixture(scope="module")
def found(tmp_path_factory):
    directory = tmp_path_factory.mktemp("program")
    write_files(directory, {"main.py": PROGRAM})
    return run(directory, "main.py")


def test_only_changes_to_shared_objects_are_found(found):
    assert [name for name, change in found.items() if bool(change) != name.startswith("changes")] == []


def test_a_change_has_the_name_of_its_object(found):
    assert found["changes_bound"] == ["config", False]


def test_only_a_changed_object_counts_as_returned(found):
    returned = [name for name, change in found.items() if change and change[1]]
    assert returned == ["changes_and_returns", "changes_and_returns_items"]
