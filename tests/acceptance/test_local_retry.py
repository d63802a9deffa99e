"""Retrying a job of the local swarm, which has no worker between commands."""

import json
import shlex

import pytest

from harness.sites import open_site, reply
from swarm.cli.base import run
from swarm.cli.commands import cli


@pytest.fixture
def swarm(tmp_path, monkeypatch, capsys):
    def swarm(*arguments):
        run(cli, arguments, program="swarm")
        return capsys.readouterr()

    for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    return swarm


@pytest.mark.exhaustive
def test_retry_prints_the_command_that_fetches_the_pages(swarm):
    with open_site({}) as site:
        swarm("crawl", site.url, "--allow-private", "on")
    task = json.loads(swarm("ls", "last", "--json").out)

    for reference in (task["id"], "last"):
        assert f"to fetch the pages, run: swarm watch {task['job']}\n" in swarm("retry", reference).err


@pytest.mark.slow
def test_remedies_work_when_followed_literally(swarm):
    with open_site({"/": reply(b"<h1>Tea</h1>", headers={"Content-Type": "text/html"})}) as site:
        refused = swarm("crawl", site.url, "-e", "t=h2::text").err
        assert "pass --allow-private to crawl" in refused
        retry = refused.partition("or after swarm ")[2].splitlines()[0].split()
        watch = swarm(*retry).err.partition("run: swarm ")[2].splitlines()[0].split()
        watched = swarm(*watch, "--allow-private", "--rate", "0").err
        assert "address_refused" not in watched
        assert "no page yielded a row" in watched

        empty = swarm("crawl", site.url, "-e", "t=h2::text", "--allow-private", "--rate", "0").err
        trial = shlex.split(empty.partition("debug it with: swarm ")[2].splitlines()[0])
        assert "no match for t=h2::text" in swarm(*trial).err
