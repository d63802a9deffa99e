"""The processes of joblib's backend "multiprocessing" are forks, and start no processes of their own."""

import calendar
import multiprocessing
import warnings

import joblib
from _pace import ITEMS, pause

multiprocessing.set_start_method("fork")
calendar.setfirstweekday(6)


def run(_item):
    pause()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        joblib.Parallel(2, backend="multiprocessing")([joblib.delayed(abs)(-1)])
    return calendar.firstweekday(), [str(one.message) for one in caught]


print(joblib.Parallel(2, backend="multiprocessing")(map(joblib.delayed(run), ITEMS)))
