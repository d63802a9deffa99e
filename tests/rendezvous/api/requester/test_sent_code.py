"""The API for calls that bring their code."""

import asyncio
import json

from msgspec.structs import replace

from rendezvous.cli import run
from rendezvous.ledger.code_senders import AllowCode
from swarm.client import Client
from swarm.content.calls import CODE_KIND
from swarm.wire import BINARY_VALUES, KindSupport
from tests.rendezvous.api_harness import HELLO, running_api

ANY_SENDER = replace(HELLO, kinds={CODE_KIND: "1", BINARY_VALUES: "1"})
CALL = {"kind": CODE_KIND, "spec": {"function": "words.count"}}


async def join(api, name, hello=ANY_SENDER, **changes):
    worker = await api.worker(name)
    await worker.poll(hello=replace(hello, name=name, **changes))
    return worker


async def add_sender(api, name):
    await api.server.ledger.call(AllowCode(owner=name, who="operator"))
    return await api.requester(name)


async def swarm_root(tmp_path, *arguments):
    return await asyncio.to_thread(run, [*arguments, "--data", str(tmp_path / "root")])


async def test_operator_needs_the_command_that_the_error_names(tmp_path, capsys):
    async with running_api(tmp_path) as api:
        reply = await api.operator.post("/v1/tasks", {"tasks": [CALL]})
        assert reply.code == "forbidden"
        assert reply.body["error"]["message"].endswith("swarm-root code allow operator")
        imported = (await api.operator.post("/v1/queue/import", json.dumps(CALL).encode())).data
        assert (imported["created"], imported["faults"][0]["code"]) == (0, "forbidden")

        assert await swarm_root(tmp_path, "code", "allow", "operator") == 0
        await api.submit(api.operator, urls=(), **CALL)
        worker = await join(api, "alice")
        (grant,) = (await worker.poll(want=1))["grants"]
        assert grant["task"]["code_sender"] == "operator"
        assert (await api.operator.post("/v1/tasks", {"tasks": [{**CALL, "code_sender": "bob"}]})).status == 400

    assert await swarm_root(tmp_path, "keys", "add", "requester", "carol", "--allow-code") == 0
    assert await swarm_root(tmp_path, "code", "deny", "operator") == 0
    assert await swarm_root(tmp_path, "code", "deny", "operator") == 2
    capsys.readouterr()
    assert await swarm_root(tmp_path, "code", "list") == 0
    assert capsys.readouterr().out == "carol\n"


async def test_why_names_the_workers_options(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        await join(api, "crawler", HELLO)
        await join(api, "choosy", labels=("code-from:dave",))
        submitted = (await carol.post("/v1/tasks", {"tasks": [CALL]})).data
        assert submitted["warnings"] == [
            "no live worker accepts code from carol; the calls will wait until one joins with --accept-code"
        ]
        why = json.dumps((await carol.get(f"/v1/tasks/{submitted['tasks'][0]['id']}/why")).data)
        assert "does not accept sent code; its owner can start it with --accept-code" in why
        assert "accepts code only from other requesters; its owner can add --accept-code-from" in why

        await join(api, "friend", labels=("code-from:carol",))
        assert "warnings" not in (await carol.post("/v1/tasks", {"tasks": [CALL]})).data


async def test_kind_support_counts_the_workers_that_could_run_the_task(tmp_path):
    async with running_api(tmp_path) as api:
        carol = await add_sender(api, "carol")
        dave = await api.requester("dave")
        await join(api, "any", labels=("gpu",))
        await join(api, "friend", labels=("code-from:carol", "gpu", "a,b &c"))
        await join(api, "own", kinds={"fn.words.count": "2"}, labels=("code-from:carol",))

        async def ask(caller, kind=CODE_KIND, **conditions):
            with Client(api.url, caller.key) as client:
                return await asyncio.to_thread(client.kind_support, kind, **conditions)

        assert await ask(carol) == KindSupport(workers=2, outdated=0, may_send_code=True)
        assert await ask(dave) == KindSupport(workers=1, outdated=0, may_send_code=False)
        assert (await ask(carol, labels=["gpu", "a,b &c"])).workers == 1
        assert (await ask(carol, trusted=True)).workers == 0
        assert await ask(dave, "fn.words.count", version="2") == KindSupport(workers=1, outdated=1)
        assert await ask(carol, "fn.words.count", version="1") == KindSupport(workers=0, outdated=0, may_send_code=True)
        assert (await carol.get("/v1/kinds/fn.code?" + "&".join(["label=a"] * 100))).code == "bad_request"
