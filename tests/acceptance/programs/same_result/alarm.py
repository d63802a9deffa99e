"""A fork inherits the handler of a timer's signal."""

import multiprocessing
import signal
import time

from _pace import ITEMS, pause


def expire(*_):
    raise TimeoutError


def run(_):
    pause()
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        time.sleep(30)
    except TimeoutError:
        return "timed out"


signal.signal(signal.SIGALRM, expire)
print(set(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
