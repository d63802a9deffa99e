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
