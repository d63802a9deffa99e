"""A program for 0.7.0, with the drop-ins."""

import joblib

import swarm.joblib  # noqa: F401 -- it registers the backend
from swarm import ProcessPoolExecutor
from swarm.multiprocessing import Pool

settings = {}


def set_rate(rate):
    settings["rate"] = rate


def add_tax(price, count=1):
    return price * count * (100 + settings["rate"]) // 100


if __name__ == "__main__":
    discount = 5
    with ProcessPoolExecutor(1, name="totals") as executor:
        print("lambda:", list(executor.map(lambda price: (price, price - discount), [310, 550], buffersize=1)))
        print("error:", repr(executor.submit(int, "tea").exception()))
    with Pool(1, initializer=set_rate, initargs=[20]) as pool:
        print("map:", pool.map(add_tax, [310, 550]))
        print("starmap:", pool.starmap(add_tax, [(310, 2), (550, 3)], chunksize=1))
        pool.close()
        pool.join()
    with joblib.parallel_config("swarm"):
        print("joblib:", joblib.Parallel(n_jobs=2)(joblib.delayed(divmod)(price, 100) for price in (310, 550)))
