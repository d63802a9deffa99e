"""The progress bar of ``Pool.map``."""

from concurrent.futures import Future

from swarm.apps.functions.pool.mapping import start_map


def test_bar_counts_a_result_that_is_read_before_its_callback_runs(capsys):
    future = Future()
    future.add_done_callback(lambda _: list(results))
    results = start_map(iter([future]), buffersize=None, deadline=None, title="abs")
    future.set_result(1)
    assert " 1/1 " in capsys.readouterr().err
