"""A root runs with any list of applications."""

import aiohttp
import msgspec

from harness.api import running_api
from rendezvous.api.http.request import OWNERS, Call, Route
from rendezvous.api.resources import ApiServer
from rendezvous.api.services import ApplicationServices
from rendezvous.application import RootApplication
from rendezvous.dashboard.handlers import find_handler
from rendezvous.dashboard.routes import PAGES
from rendezvous.ledger.hooks import LedgerHooks
from swarm.wire import Response


class Greeting(Response, frozen=True):
    text: str


class GreeterServices(ApplicationServices):
    def __init__(self, root):
        self.swarm_name = root.identity.name


async def greet(server: ApiServer, call: Call) -> Greeting:
    """Get a greeting from the swarm."""
    return Greeting(text=f"Hello from {server.apps.get(GreeterServices).swarm_name}")


class GreeterHooks(LedgerHooks):
    def extend_grant(self, tx, row, task):
        return msgspec.structs.replace(task, spec={**task.spec, "greeting": "hello"})


class Greeter(RootApplication):
    ledger_hooks = GreeterHooks()

    def list_routes(self):
        return [Route("GET", "/v1/greeting", greet, roles=OWNERS)]

    def create_services(self, root):
        return GreeterServices(root)


async def test_root_without_applications_completes_a_task(tmp_path):
    async with running_api(tmp_path, applications=()) as api:
        alice = await api.worker("alice")
        (task,) = await api.submit(api.operator)
        (grant,) = (await alice.poll(want=1))["grants"]
        await alice.poll(done=[alice.done(grant)])

        view = (await api.operator.get(f"/v1/tasks/{task}")).data
        assert view["status"] == "completed"
        for path in (f"/v1/jobs/{view['job']}/results", "/v1/status", "/metrics", "/docs"):
            assert (await api.operator.get(path)).status == 200, path
        paths = (await api.anyone.get("/openapi.json")).body["paths"]
        assert "/v1/tasks" in paths
        assert {"/v1/robots", "/v1/jobs/{id}/calls"}.isdisjoint(paths)


async def test_dashboard_without_applications_has_only_the_cores_pages(tmp_path):
    async with (
        running_api(tmp_path, applications=()) as api,
        aiohttp.ClientSession(api.url, cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser,
    ):
        (task,) = await api.submit(api.operator)
        job = (await api.operator.get(f"/v1/tasks/{task}")).data["job"]
        async with browser.post("/login", data={"key": api.operator.key, "to": "/"}) as response:
            assert response.status == 200

        tabs = [route.path for route in PAGES if route.tab and not route.is_paid]
        for path in (*tabs, f"/jobs/{job}", f"/tasks/{task}", "/sites/h0.example"):
            async with browser.get(path, headers={"Accept": "text/html"}) as response:
                assert response.status == 200, path
        async with browser.get("/start") as response:
            assert response.status == 404


def test_every_page_has_a_handler():
    assert all(callable(find_handler(route)) for route in PAGES)


async def test_application_adds_a_route_with_its_own_services(tmp_path):
    async with running_api(tmp_path, applications=[Greeter()], name="library") as api:
        assert (await api.operator.get("/v1/greeting")).data == {"text": "Hello from library"}
        assert (await api.anyone.get("/v1/greeting")).status == 401
        assert "/v1/greeting" in (await api.anyone.get("/openapi.json")).body["paths"]


async def test_applications_ledger_hook_extends_a_grant(tmp_path):
    async with running_api(tmp_path, applications=[Greeter()]) as api:
        alice = await api.worker("alice")
        await api.submit(api.operator)
        (grant,) = (await alice.poll(want=1))["grants"]
        assert grant["task"]["spec"] == {"greeting": "hello"}
