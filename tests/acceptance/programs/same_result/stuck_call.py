"""A call that never ends holds no other."""

import multiprocessing
import time


def work(number):
    time.sleep(10_000 if number == 30 else 0.002)
    return number


if __name__ == "__main__":
    with multiprocessing.Pool(4) as pool:
        results = [pool.apply_async(work, [number]) for number in range(60)]
        stuck = results.pop(30)
        print([result.get() for result in results], stuck.ready())
