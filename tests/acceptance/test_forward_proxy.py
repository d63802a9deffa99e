"""The address guard behind real tinyproxy, which resolves an internal name that its clients cannot."""

from __future__ import annotations

import pytest

from harness.network.netns import new_namespace
from harness.patience import TEST_TIMEOUT_S
from harness.scene import ChildProcess, Scene, until
from harness.services.nginx import is_listening
from harness.sites import open_site, reply

HOST = "wiki.company.example"
PORT = 3128
PROXY = {"HTTP_PROXY": f"http://127.0.0.1:{PORT}", "HTTPS_PROXY": f"http://127.0.0.1:{PORT}"}
OPT_IN = ("--allow-unresolved", "on")
DETAIL = f"{HOST} does not resolve locally, and --allow-unresolved is off"


@pytest.mark.netns
@pytest.mark.proxy
def test_name_that_only_the_proxy_resolves_needs_the_owners_consent(scene: Scene) -> None:
    netns = scene.closing.enter_context(new_namespace("office"))
    hosts, config = scene.directory / "hosts", scene.directory / "tinyproxy.conf"
    hosts.write_text(f"127.0.0.1 localhost {HOST}\n")
    config.write_text(f"Listen 127.0.0.1\nPort {PORT}\n")
    script = 'mount --bind "$0" /etc/hosts && exec tinyproxy -d -c "$1"'
    proxy = scene.start("proxy", ["unshare", "--mount", "sh", "-c", script, str(hosts), str(config)], netns=netns)
    with netns.entered():
        site = scene.closing.enter_context(open_site({"/": reply(b"<h1>Internal</h1>")}))
        until(lambda: is_listening(PORT), "tinyproxy to listen", guard=[proxy])
    url = f"http://{HOST}:{site.port}/"
    env = {**PROXY, "XDG_DATA_HOME": str(scene.directory), "XDG_STATE_HOME": str(scene.directory)}

    def run(name: str, *arguments: str) -> ChildProcess:
        process = scene.start(name, ["swarm", *arguments, url, "-e", "title=h1::text"], netns=netns, env=env)
        process.wait(TEST_TIMEOUT_S)
        return process

    for verb in ("try", "crawl"):
        refused = run(f"{verb}-refused", verb)
        assert (refused.code, site.paths) == (1, [])
        assert DETAIL in refused.log.read_text()
        assert "use --allow-unresolved" in refused.log.read_text()
    for verb in ("try", "crawl"):
        assert '"title":"Internal"' in run(verb, verb, *OPT_IN).out.read_text()

    site.requests.clear()
    root = scene.root("--p2p", "off", *OPT_IN, netns=netns, env=PROXY)
    alice = scene.worker(root, "--p2p", "off", name="alice", netns=netns, env=PROXY)
    job = root.api.submit([{"kind": "fetch", "urls": [url]}])["job"]
    root.api.wait_done(job, guard=[alice.process])
    (task,) = root.api.tasks_of(job)
    assert (task["reason"], DETAIL in task["detail"], "/" in site.paths) == ("address_refused", True, False)
    assert "names that only it can resolve are declined" in alice.process.out.read_text()

    bob = scene.worker(root, "--p2p", "off", *OPT_IN, name="bob", netns=netns, env=PROXY)
    until(lambda: (bob.listing() or {}).get("status") == "ready", "bob to poll", guard=[bob.process])
    job = root.api.submit([{"kind": "fetch", "urls": [url]}])["job"]
    assert root.api.wait_done(job, guard=[bob.process])["counts"] == {"completed": 1}
    assert [task["assignee"] for task in root.api.tasks_of(job)] == [bob.address]
