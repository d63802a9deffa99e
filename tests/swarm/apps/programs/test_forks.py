"""The forks that pickle globals do not act as the program."""

import signal

from swarm.apps.programs.forks import DIGEST_LIMITS, call_in_fork


def test_a_fork_survives_a_signal_without_running_its_handler(tmp_path):
    previous = signal.signal(signal.SIGUSR1, lambda *_: (tmp_path / "checkpoint").touch())
    try:
        call_in_fork(lambda: signal.raise_signal(signal.SIGUSR1), DIGEST_LIMITS)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert not (tmp_path / "checkpoint").exists()
