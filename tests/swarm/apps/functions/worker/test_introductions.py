"""The peer of a worker that ``swarm python --on`` has started."""

import json
import sys

import trio

from swarm.apps.functions.worker.introductions import run_introduced_peer


def test_a_worker_that_cannot_import_libp2p_continues_and_tells_its_agent(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setitem(sys.modules, "swarm.peer.node", None)
    (tmp_path / "introductions.json").write_text(json.dumps({"key": "00", "packages": str(tmp_path), "addresses": []}))

    trio.run(run_introduced_peer, None, tmp_path, None, None, print)

    assert "swarm.peer.node" in (tmp_path / "no-peer").read_text()
