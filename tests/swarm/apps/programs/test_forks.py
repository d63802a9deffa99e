"""The forks that pickle globals do not act as the program."""

import signal
import threading
import warnings

from swarm.apps.programs.forks import DIGEST_LIMITS, call_in_fork


def test_a_fork_survives_a_signal_without_running_its_handler(tmp_path):
    previous = signal.signal(signal.SIGUSR1, lambda *_: (tmp_path / "checkpoint").touch())
    try:
        call_in_fork(lambda: signal.raise_signal(signal.SIGUSR1), DIGEST_LIMITS)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert not (tmp_path / "checkpoint").exists()


def test_a_fork_beside_a_thread_gives_no_warning_and_keeps_the_filters():
    thread = threading.Timer(60, id)
    thread.start()
    with warnings.catch_warnings(record=True, action="always") as caught:
        filters = repr(warnings.filters)
        in_fork = call_in_fork(lambda: repr(warnings.filters), DIGEST_LIMITS)
        thread.cancel()
        assert (caught, in_fork, repr(warnings.filters)) == ([], filters, filters)
