"""The public status page in a browser."""

from playwright.sync_api import expect

from tests.rendezvous.api.test_public_status import complete_task
from tests.rendezvous.dashboard.conftest import accessibility_problems

NAMES = ("<img src=x onerror=alert(1)>", "W" * 64, "مختبر آدا")


def test_names_stay_text_and_fit_a_phone(visitor, root):
    for number, name in enumerate(NAMES):
        worker = root.call(root.stage.worker, f"worker{number}")
        root.call(complete_task, root.stage, worker)
        root.call(worker.post, "/v1/credit", {"name": name})

    assert not accessibility_problems(visitor, "/status")
    assert sorted(visitor.locator("tbody bdi").all_inner_texts()) == sorted(NAMES)
    visitor.get_by_role("link", name="run a worker").click()
    expect(visitor.locator("#placeholder")).to_be_hidden()


def test_shared_join_link_completes_the_commands(visitor, root):
    fragment = f"#invite.{root.stage.server.publisher.key_id}"
    visitor.goto(f"/join/?utm_source=newsletter{fragment}")

    expect(visitor.locator("#join")).to_contain_text(f"swarm-worker '{root.url}/join{fragment}'")
    buttons = visitor.get_by_role("button", name="Cop")
    buttons.nth(0).click()
    buttons.nth(1).click()
    assert buttons.all_inner_texts()[:2] == ["Copy", "Copied"]


def test_visitor_of_an_open_swarm_needs_no_operator(visitor):
    for path, link in (("/", "run a worker"), ("/join", "use its public link")):
        visitor.goto(path)
        visitor.get_by_role("link", name=link).click()
        expect(visitor.locator("#join")).to_contain_text("/join#.")
    visitor.goto("/")
    visitor.get_by_role("link", name="public status").click()
    expect(visitor.get_by_role("heading", name="Swarm status")).to_be_visible()


def test_open_swarm_has_a_link_for_computing(dashboard):
    dashboard.goto("/workers/add")
    dashboard.get_by_label("The worker will").select_option("true")
    dashboard.get_by_role("button", name="Create join link").click()
    dashboard.goto("/join#" + dashboard.locator("#link").inner_text().partition("#")[2])

    expect(dashboard.locator("#instructions")).to_have_attribute("aria-busy", "false")
    expect(dashboard.locator("#line-sh")).to_be_visible()
    expect(dashboard.locator("#line-sh")).to_contain_text("--accept-code --crawl off")
