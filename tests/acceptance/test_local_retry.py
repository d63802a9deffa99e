"""Retrying a job of the local swarm, which has no worker between commands."""

import json

from swarm.cli.base import run
from swarm.cli.swarm import cli
from tests.sites import open_site


def test_retry_prints_the_command_that_fetches_the_pages(tmp_path, monkeypatch, capsys):
    def swarm(*arguments):
        run(cli, arguments, program="swarm")
        return capsys.readouterr()

    for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    with open_site({}) as site:
        swarm("crawl", site.url, "--allow-private", "on")
    task = json.loads(swarm("ls", "last", "--json").out)

    for reference in (task["id"], "last"):
        assert f"to fetch the pages, run: swarm watch {task['job']}\n" in swarm("retry", reference).err
