"""An invite for computing, with a real worker."""

import shlex

import pytest

from harness.preloaded import run
from swarm.content.calls import CODE_KIND


@pytest.mark.usefixtures("needs_sandbox")
def test_only_the_printed_options_make_a_worker_accept_code(scene):
    root = scene.root("--p2p", "off")
    invited = run("swarm-root", "invite", "--compute", "--uses", "2", "--data", str(root.data))
    _, link, *options = shlex.split(invited.stderr.splitlines()[1])

    scene.worker(root, "--p2p", "off", "--name", "link", name="link", link=link)
    scene.worker(root, "--p2p", "off", "--name", "line", *options, name="line", link=link)

    kinds = {worker["name"]: worker["kinds"] for worker in root.api.call("GET", "/v1/workers").ok()["items"]}
    assert (CODE_KIND in kinds["link"], "crawl-page" in kinds["link"]) == (False, True)
    assert (CODE_KIND in kinds["line"], "crawl-page" in kinds["line"]) == (True, False)
