"""A local swarm is ready only when its root would report no missing worker."""

from types import SimpleNamespace

from swarm.local import _wait_for_workers


def test_worker_is_not_ready_while_it_has_the_state_of_an_earlier_run():
    ready = {"session": True, "kinds": {"fetch": "1"}, "status": "ready", "labels": ["render"]}
    states = [[ready | {"status": "offline"}], [ready | {"labels": []}], [ready]]
    client = SimpleNamespace(workers=lambda: states.pop(0))

    _wait_for_workers(client, SimpleNamespace(any_exited=False), 1, renders=True)

    assert states == []
