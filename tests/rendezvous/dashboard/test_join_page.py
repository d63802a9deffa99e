"""The join page in a browser, for each kind of invite."""

import shlex

import pytest
from anyio.from_thread import start_blocking_portal
from playwright.sync_api import expect

from harness.api import running_api
from rendezvous.wiring import new_trusted_invite
from swarm.protocol.signing import parse_join_link
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems

pytestmark = pytest.mark.xdist_group("dashboard")

ABOUT = ["We read <b>old</b> maps &amp; <script>alert(1)</script>.", f"See https://maps.example/{'a' * 80}"]
COMPUTE_OPTIONS = ["--accept-code", "--crawl", "off"]


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    directory = tmp_path_factory.mktemp("root")
    about = directory / "about.txt"
    about.write_text("\n\n".join(ABOUT))
    api = running_api(directory, admission="invite", about=about, public_status=True)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(api) as stage:
        yield Root(stage, portal)


def create_link(root, **options):
    link = root.call(root.stage.operator.post, "/v1/invites", options).data["link"]
    return f"{root.url}/join#{link.partition('#')[2]}"


def open_link(page, link):
    """Load the page, and wait for its check of the link."""
    page.goto("about:blank")
    page.goto(link)
    expect(page.locator("#instructions")).to_have_attribute("aria-busy", "false")


def read_words(page, name):
    return shlex.split(page.locator(f"#{name}").text_content())


@pytest.mark.parametrize(
    ("compute", "purpose", "options"),
    [(False, "It fetches web pages", []), (True, "It runs other people's programs", COMPUTE_OPTIONS)],
)
def test_page_first_says_what_its_commands_do(visitor, root, compute, purpose, options):
    link = create_link(root, compute=compute)
    visitor.set_viewport_size({"width": 390, "height": 844})
    open_link(visitor, link)

    expect(visitor.get_by_role("heading", level=2).first).to_have_text("What this worker will do")
    expect(visitor.locator("#purpose")).to_be_in_viewport(ratio=1)
    expect(visitor.locator("#purpose")).to_contain_text(purpose)
    expect(visitor.locator("#purpose")).to_contain_text("can see your IP address")
    expect(visitor.locator("#trusted")).to_be_hidden()
    expect(visitor.locator("#placeholder")).to_be_hidden()
    assert read_words(visitor, "line-sh")[3:] == [root.url, link, *options]
    assert read_words(visitor, "join") == ["swarm-worker", link, *options]
    expect(visitor.locator("#install")).to_contain_text(f"'{root.url}/wheels/task_swarm-")
    windows_lines = visitor.locator("#line-ps1").all_text_contents()
    assert [line.endswith(f" '{root.url}' '{link}'") for line in windows_lines] == ([] if compute else [True])
    for name in ("status", "pause", "remove"):
        assert read_words(visitor, name)[0] == "~/.local/share/task-swarm/worker-program/swarm-worker"
    for option in ("--credit", "--auto-update"):
        expect(visitor.get_by_role("listitem").filter(has_text=option)).to_be_visible()
    assert accessibility_problems(visitor) == []


def test_trusted_invite_says_so(visitor, root):
    secret, op = new_trusted_invite(expires_in_s=600, is_compute=True)
    root.call(root.stage.server.ledger.call, op)
    open_link(visitor, f"/join#{secret}.{root.stage.server.publisher.key_id}")

    expect(visitor.locator("#trusted")).to_be_visible()
    assert read_words(visitor, "line-sh")[-3:] == COMPUTE_OPTIONS


def test_used_invite_is_reported_and_reaches_no_url(visitor, root):
    link = create_link(root)
    invite = parse_join_link(link).invite
    requests = []
    visitor.on("request", lambda request: requests.append(f"{request.url.partition('#')[0]} {request.headers}"))
    open_link(visitor, link)
    expect(visitor.get_by_role("alert")).to_have_count(0)
    root.call(root.stage.worker, "alice", invite=invite)

    open_link(visitor, link)

    expect(visitor.get_by_role("alert")).to_contain_text("expired or used up")
    expect(visitor.locator("#line-sh")).to_be_hidden()
    assert invite not in "".join(requests)
    visitor.get_by_role("button", name="manage and upgrade").click()
    expect(visitor.locator("#line-sh")).to_be_visible()


def test_truncated_link_is_reported_until_it_is_completed(visitor, root):
    link = create_link(root, compute=True)
    for damaged in (link[:-5], link.rpartition(".")[0], "/join#it's.broken"):
        open_link(visitor, damaged)
        expect(visitor.get_by_role("alert")).to_contain_text("incomplete or damaged")
        expect(visitor.locator("#line-sh")).to_be_hidden()
    assert read_words(visitor, "join") == ["swarm-worker", "LINK"]

    visitor.goto(link)

    expect(visitor.get_by_role("alert")).to_have_count(0)
    expect(visitor.locator("#line-sh")).to_contain_text(f"'{link}' --accept-code")


def test_page_has_its_commands_without_a_link_or_a_check(visitor, root):
    open_link(visitor, "/join")
    expect(visitor.locator("#placeholder")).to_be_visible()
    assert read_words(visitor, "line-sh")[-1] == "LINK"

    visitor.route("**/v1/link-checks", lambda route: route.abort())
    open_link(visitor, create_link(root))
    expect(visitor.get_by_role("alert")).to_have_count(0)
    expect(visitor.locator("#line-sh")).to_be_visible()


@pytest.mark.parametrize("path", ["/join", "/status"])
def test_description_stays_text_and_fits_a_phone(visitor, path):
    assert accessibility_problems(visitor, path) == []
    assert visitor.locator(".about").all_inner_texts() == ABOUT


def test_dashboard_shows_a_link_for_computing_and_a_reload_creates_none(dashboard, root):
    def count_invites():
        return len(root.call(root.stage.server.ledger.read, lambda reader: reader.list_open_invites(now=0)))

    before = count_invites()
    dashboard.goto("/workers/add")
    dashboard.get_by_label("The worker will").select_option(label="Run requesters' code (Linux only)")
    dashboard.get_by_role("button", name="Create join link").click()
    link = dashboard.locator("#link").inner_text()
    assert read_words(dashboard, "line-sh")[-4:] == [link, *COMPUTE_OPTIONS]
    expect(dashboard.locator("#line-ps1")).to_have_count(0)
    dashboard.wait_for_load_state()

    dashboard.reload()

    expect(dashboard.get_by_role("button", name="Create join link")).to_be_visible()
    assert count_invites() == before + 1
    open_link(dashboard, f"/join#{link.partition('#')[2]}")
    expect(dashboard.locator("#line-sh")).to_be_visible()
    assert read_words(dashboard, "line-sh")[-3:] == COMPUTE_OPTIONS
