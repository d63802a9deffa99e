"""The job option that CONTRIBUTING.md adds as an example works in a copy of the source tree."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Scene
from harness.sites import ReceivedRequest, open_site, reply

pytestmark = pytest.mark.exhaustive

LOCAL = ("--allow-private", "on", "--p2p", "off")


def apply_example(source: Path) -> None:
    section = (PROJECT / "CONTRIBUTING.md").read_text().partition("### Add a job option")[2]
    diff = section.partition("```diff\n")[2].partition("```")[0]
    for name, hunk in re.findall(r"^--- (.+)\n((?:[ +].*\n)+)", diff, re.MULTILINE):
        lines = hunk.splitlines(keepends=True)
        context = "".join(line[1:] for line in lines if line.startswith(" "))
        text = (source / name).read_text()
        assert text.count(context) == 1, f"the example in CONTRIBUTING.md no longer fits {name}"
        (source / name).write_text(text.replace(context, "".join(line[1:] for line in lines)))


def serve_product(request: ReceivedRequest) -> bytes:
    if "if-none-match" in request.headers:
        return reply(status=304)
    return reply(b"<h1>Green tea</h1>", headers={"Content-Type": "text/html", "ETag": '"1"'})


def test_the_example_option_reaches_the_rows(tmp_path: Path) -> None:
    source = tmp_path / "source"
    for package in ("swarm", "rendezvous"):
        shutil.copytree(PROJECT / package, source / package)
    apply_example(source)

    with Scene(tmp_path, cold_start=True, source=source) as scene, open_site({"/tea": serve_product}) as site:
        root = scene.root(*LOCAL, "--host-rate", "0")
        scene.worker(root, *LOCAL, name="alice")

        def crawl(name: str, *options: str) -> list[str]:
            argv = ["swarm", "crawl", f"{site.url}/tea", "--scope", "page", "-e", "title=h1::text", *options]
            process = scene.start(name, argv, env={"XDG_STATE_HOME": str(tmp_path / "state")})
            assert process.wait(TEST_TIMEOUT_S) == 0, scene.tails()
            return [json.loads(line)["title"] for line in process.out.read_text().splitlines()]

        assert crawl("first", "--replace", "Green=Black") == ["Black tea"]
        # The page has not changed, but its rows must not be reused.
        assert crawl("second", "--replace", "Green=White", "--since", "last") == ["White tea"]
