"""A local swarm is ready only when its root would report no missing worker."""

from types import SimpleNamespace

from swarm.client.local import _wait_for_workers


def test_worker_is_not_ready_while_it_has_the_state_of_an_earlier_run():
    ready = {"address": "own", "session": True, "kinds": {"fetch": "1"}, "status": "ready", "labels": ["render"]}
    states = [[ready | {"status": "offline"}], [ready | {"labels": []}], [ready | {"address": "other"}], [ready]]
    client = SimpleNamespace(workers=lambda: states.pop(0), check_running=lambda: None)

    _wait_for_workers(client, ["own"], renders=True)

    assert states == []
