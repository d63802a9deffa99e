"""A running job of function calls, with a broken worker and hostile text, for tests of its screens."""

from typing import NamedTuple

from harness.api import ApiHarness, Caller, Worker
from rendezvous.apps.functions.ledger.code_senders import AllowCode
from swarm import __version__
from swarm.content.call_reports import Raised, encode_report
from swarm.content.calls import CODE_KIND, Call, SentCode
from swarm.content.locations import Location
from swarm.content.manifest import ContentRef
from swarm.ipfs.cid import raw_cid
from swarm.wire import Hello
from swarm.wire.workers import Resources

KIND = "fn.lab.fit"
MARKUP = "<img src=x>\x1b[2J"
BROKEN = "cellar <b>"
BUNDLE = raw_cid(b"bundle")


class Lab(NamedTuple):
    job: str
    #: The first has failed, the next two are running, and the last is queued.
    tasks: list[str]
    carol: Caller
    broken: Worker


async def start_lab(api: ApiHarness) -> Lab:
    carol = await api.requester("carol")
    specs = [Call(function="lab.fit", number=n, arguments=f'[[{n}],{{"k":2}}]') for n in range(4)]
    tasks = [{"kind": KIND, "spec": spec, "meta": {"call": spec.number}, "max_attempts": 1} for spec in specs]
    submitted = (await carol.post("/v1/tasks", {"tasks": tasks, "name": "lab sweep"})).data

    def build_hello(name, version):
        fields = {"name": name, "resources": Resources(cores=2)}
        return Hello(version=__version__, kinds={KIND: version}, slots=256, **fields)

    broken = await api.worker("broken")
    (grant,) = (await broken.poll(want=1, hello=build_hello(BROKEN, "0123456789ab")))["grants"]
    cause = Raised(classes=(("builtins", "KeyError"),), message=MARKUP)
    error = Raised(classes=(("builtins", "OSError"),), message=MARKUP, frames=("lab.py:3 in fit",), cause=cause)
    failure = {"reason": "executor_error", "detail": f"OSError: {MARKUP}", "retryable": False}
    report = encode_report(error, f"loading\n{MARKUP}\n")
    await broken.poll(failed=[{"task": grant["task"]["id"], "fence": grant["fence"], "report": report, **failure}])
    busy = await api.worker("busy")
    await busy.poll(want=2, hello=build_hello("attic", "2"))
    return Lab(submitted["job"], [task["id"] for task in submitted["tasks"]], carol, broken)


def build_sent_call(bundle: str) -> dict[str, object]:
    code = SentCode(bundle=ContentRef(bundle, 1), location=Location("lab", "fit"))
    return {"kind": CODE_KIND, "spec": Call(function="lab.fit", number=0, arguments="[[1],{}]", code=code)}


async def start_sent_code(api: ApiHarness) -> tuple[str, str]:
    """Start two workers that accept code, and submit a call that brings ``BUNDLE``. Return its job and task."""
    await api.server.ledger.call(AllowCode(owner="operator", who="operator"))
    for name, labels in (("lent", ()), ("choosy", ("code-from:carol", f"code-from:{MARKUP}"))):
        fields = {"name": name, "labels": labels, "resources": Resources(cores=2)}
        worker = await api.worker(name)
        await worker.poll(hello=Hello(version=__version__, kinds={CODE_KIND: "1"}, slots=256, **fields))
    submitted = (await api.operator.post("/v1/tasks", {"tasks": [build_sent_call(BUNDLE)]})).data
    return submitted["job"], submitted["tasks"][0]["id"]
