"""A program whose function loads a model in each process's first call: model.py LOAD_S CALL_S CALLS."""

import functools
import sys
import time

from lab import open_executor, report


@functools.cache
def load_model(load_s):
    time.sleep(load_s)
    return time.time()


def predict(load_s, call_s, number):
    loaded_at = load_model(load_s)
    time.sleep(call_s)
    return number, loaded_at


if __name__ == "__main__":
    load_s, call_s, calls = float(sys.argv[1]), float(sys.argv[2]), int(sys.argv[3])
    with open_executor() as executor:
        for number, loaded_at in executor.map(predict, [load_s] * calls, [call_s] * calls, range(calls)):
            report(number=number, loaded_at=loaded_at)
