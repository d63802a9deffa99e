"""What a run says about its hosts."""

import collections

import pytest

from swarm.apps.functions.pool.disclosures import Disclosures
from swarm.apps.functions.pool.notices import Notices
from swarm.apps.programs import reasons
from swarm.apps.programs.counts import OWN_WORK, POOLS, Pools
from swarm.apps.programs.demand import Demand
from swarm.apps.programs.hosts.client import NO_SANDBOX, HostReport, Hub, State
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.pool_verdict import PoolVerdict
from swarm.apps.programs.routing import Router
from swarm.apps.programs.verdict import RunSummary
from swarm.content.environment import Kind

LAB1 = HostReport("lab1", State.JOINED, cores=8, workers=["a"])
MISSING_FILE = reasons.describe_difference(Kind.PATH, "data/1.csv")
FOR_ADMINISTRATOR = "For other systems, or to allow only the sandbox, see docs/reference/hosts.md."
WAITING = "  swarm python --on lab1 --no-local main.py 'a b'"


def judge(hosts=(LAB1,), obstacles=(), options="--on lab1", calls=None, demand=None):
    pools = Pools(by_worker=collections.Counter(calls))
    for obstacle in obstacles:
        pools.add_obstacle("f()", obstacle)
    arguments = ["main.py", "a b"]
    return RunSummary(hosts=hosts, pools=pools, demand=demand or Demand(), options=options.split(), arguments=arguments)


def test_the_workers_of_a_place_count_together():
    jobs = [HostReport("srun -c8", workers=workers) for workers in (["b", "c"], ["d"], [])]
    verdict = judge([LAB1, *jobs], calls={"a": 1200, "b": 1, "c": 2, "d": 3})

    assert verdict.describe_work(1) == "1 call ran here, 1,200 on lab1, and 6 on 'srun -c8'."
    assert verdict.describe_idle() == []


@pytest.mark.parametrize(
    ("run", "reason", "advice"),
    [
        ({"options": "--with-local --on=lab1"}, "finished elsewhere before it returned a result", WAITING),
        ({"hosts": [LAB1._replace(state=State.PREPARING)]}, "The next run continues", WAITING),
        ({"hosts": [LAB1._replace(state=State.FAILED, error="refused")]}, "refused", "  ssh lab1 true"),
        ({"demand": Demand(served_s=9, peak_calls=2, processes=2)}, "at least 10 calls", WAITING),
        ({"obstacles": [MISSING_FILE]}, "data/1.csv", "  swarm hosts add lab1"),
        ({"obstacles": [reasons.UNSAFE_RESULT.about("Model")]}, "Model", "  swarm hosts add lab1"),
        ({"obstacles": [reasons.describe_difference(Kind.VARIABLE, "SCALE")]}, "SCALE", "  swarm hosts add lab1"),
        (
            {"obstacles": [MISSING_FILE], "hosts": [LAB1._replace(is_added=True, mode=NO_SANDBOX)]},
            "data/1.csv",
            FOR_ADMINISTRATOR,
        ),
        ({"hosts": [LAB1._replace(state=State.PREPARING, mode=NO_SANDBOX)]}, "The next run", FOR_ADMINISTRATOR),
        (
            {
                "obstacles": [MISSING_FILE],
                "hosts": [LAB1._replace(mode=NO_SANDBOX)],
                "options": "--on lab1 --read=data",
            },
            "data/1.csv",
            FOR_ADMINISTRATOR,
        ),
        ({"demand": Demand(served_s=9, peak_calls=2, processes=2)}, "its own option for processes to 8", WAITING),
        ({"obstacles": [reasons.MISSING_PACKAGE.about("cupy")]}, "cupy", "No option changes that."),
        ({"obstacles": [reasons.MANAGER]}, "a manager", "If a library has created the manager, workers cannot help."),
        ({"obstacles": [reasons.DIFFERENT_RESULT.about(*"abc")]}, "sort the names", reasons.DIFFERENT_RESULT.remedy),
        (
            {"obstacles": [reasons.describe_difference(Kind.WRITTEN, "out/1")], "options": "--on lab1 --read ./out"},
            "out/1",
            "  swarm python --files out --on lab1 main.py 'a b'",
        ),
        ({"obstacles": [reasons.LOCK]}, "its pool uses a lock", reasons.LOCK.remedy),
        (
            {"obstacles": [reasons.LOCK, MISSING_FILE], "hosts": [LAB1._replace(is_added=True, mode=NO_SANDBOX)]},
            "its pool uses a lock",
            reasons.LOCK.remedy,
        ),
        (
            {"obstacles": [reasons.WITHHELD_VARIABLE.about("TOKEN")]},
            "TOKEN",
            "  swarm python --env TOKEN --on lab1 main.py 'a b'",
        ),
        (
            {"obstacles": [MISSING_FILE, reasons.NETWORK.about("")], "options": "--on lab1 --files out"},
            "data/1.csv",
            "  swarm python --read data --grant network --on lab1 --files out main.py 'a b'",
        ),
        (
            {
                "hosts": [LAB1._replace(state=State.QUEUED), HostReport("lab2", workers=["b"])],
                "calls": {"b": 5},
                "obstacles": [MISSING_FILE],
                "options": "--on lab1,lab2",
            },
            "still queued",
            WAITING,
        ),
    ],
)
def test_an_idle_host_gets_its_reason_and_advice(run, reason, advice):
    (paragraph,) = judge(**run).describe_idle()

    assert paragraph.startswith("lab1 ran no calls, because ")
    assert reason in paragraph
    assert paragraph.splitlines()[-1] == advice


def test_one_command_serves_all_hosts_that_were_late():
    (paragraph,) = judge([LAB1, HostReport("lab2", State.INSTALLING)]).describe_idle()
    assert paragraph.count("ran no calls") == 2
    assert paragraph.endswith("swarm python --on lab1 --on lab2 --no-local main.py 'a b'")


def test_a_host_that_has_made_way_for_added_ones_is_told_to_be_added():
    verdict = judge([LAB1, HostReport("lab2", workers=["b"], is_added=True)], calls={"b": 5})
    verdict.pools.needs_added_hosts = True
    assert verdict.describe_idle()[0].endswith("\n  swarm hosts add lab1")


@pytest.mark.parametrize(("own_s", "results", "is_reported"), [(30, 0, True), (30, 1, False), (1, 0, False)])
def test_a_notebooks_pool_names_a_host_that_has_not_helped_it(monkeypatch, caplog, own_s, results, is_reported):
    monkeypatch.setattr(POOLS, "by_worker", collections.Counter(a=5))  # these are an earlier cell's
    monkeypatch.setattr(POOLS, "obstacles", {})
    router = Router(Placement.BOTH)
    verdict = PoolVerdict(lambda: [LAB1], router)

    router.record("f()", reasons.LOCK, is_explained=False)
    monkeypatch.setattr(OWN_WORK, "took_s", OWN_WORK.took_s + own_s)
    POOLS.by_worker["a"] += results
    verdict.report()

    assert ("lab1 ran no calls, because f() stayed here: its pool uses a lock." in caplog.text) is is_reported


def test_an_added_host_is_not_told_to_be_added():
    (paragraph,) = judge([LAB1._replace(is_added=True)], [MISSING_FILE]).describe_idle()
    assert "hosts add" not in paragraph


@pytest.mark.parametrize(
    ("loads", "is_too_low"), [([0, 2, 2, 1] * 3, True), ([40, 20, *[1] * 10], False), ([2], False), ([0] * 9, False)]
)
def test_a_program_has_too_few_calls_only_if_they_are_long_and_hardly_wait(tmp_path, loads, is_too_low):
    demand = Demand()
    for calls in loads:
        demand.record(Hub(str(tmp_path)), 2, calls, 1.0)
    assert demand.is_too_low is is_too_low


def test_what_leaves_this_machine_is_named_when_it_changes(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    def run(names, *audiences):
        caplog.clear()
        notices = Notices()
        notices.audiences.update({one: Disclosures(one) if one else None for one in audiences})
        notices.disclose_names("Sending", names)
        return caplog.messages

    assert run("AB", "lab1") == ["Sending: A, B"]
    assert run("AB", "lab1") == []
    assert run("AC", "lab1") == ["Sending: C"]
    assert run("AB", "lab1") == ["Sending: B"]
    assert run("AB", "lab2") == ["Sending: A, B"]
    assert run("AB", "lab1", None) == ["Sending: A, B"]  # a standing swarm gets them too


def test_a_port_after_the_name_of_a_host_gets_the_form_that_ssh_accepts():
    (message,) = judge([HostReport("maria@lab1:2222", State.FAILED, error="unknown host")]).describe_idle()

    assert message.endswith("\n  --on 'ssh -p 2222 maria@lab1'")
