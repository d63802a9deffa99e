"""An invite for computing, with a real worker."""

import shlex

import pytest

from harness.preloaded import run
from harness.scene import until
from harness.terminal import Terminal
from swarm.content.calls import CODE_KIND


@pytest.mark.usefixtures("needs_sandbox")
def test_only_the_printed_options_make_a_worker_accept_code(scene):
    root = scene.root("--p2p", "off")
    invited = run("swarm-root", "invite", "--compute", "--uses", "2", "--data", str(root.data))
    _, link, *options = shlex.split(invited.stderr.splitlines()[1])

    scene.worker(root, "--p2p", "off", "--name", "link", name="link", link=link)
    scene.worker(root, "--p2p", "off", "--name", "line", *options, name="line", link=link)

    until(lambda: all("name" in worker for worker in root.api.workers()), "both workers' first polls")
    kinds = {worker["name"]: worker["kinds"] for worker in root.api.workers()}
    assert (CODE_KIND in kinds["link"], "crawl-page" in kinds["link"]) == (False, True)
    assert (CODE_KIND in kinds["line"], "crawl-page" in kinds["line"]) == (True, False)


def test_only_a_person_gets_the_last_options_by_giving_none(scene):
    root = scene.root("--p2p", "off")
    alice = scene.worker(root, "--p2p", "off", "--name", "attic", "--deny-host", "a.example", name="attic")
    assert alice.process.stop() == 0
    command = ["swarm-worker", "--data", str(alice.data)]
    options = (alice.data / "options.json").read_text()

    with Terminal(command) as terminal:
        until(lambda: "Rejoining" in terminal.output and "idle" in terminal.output, "the worker to rejoin")
    assert "--deny-host=a.example" in terminal.lines[0]
    assert (alice.data / "options.json").read_text() == options

    script = scene.start("script", command, env={"SWARM_P2P": "off"})
    (event,) = until(lambda: script.events("options_missing"), "the warning")
    assert "--deny-host=a.example" in event["options"]
