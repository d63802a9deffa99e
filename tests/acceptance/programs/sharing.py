"""A program whose pools share objects between processes, or start further pools."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

COUNTER = multiprocessing.Value("i")


def count(step):
    with COUNTER.get_lock():
        COUNTER.value += step


def announce(queue):
    queue.put("started")


def append(items):
    items.append(1)


def square(number):
    return number**2


def add_squares(limit):
    with ProcessPoolExecutor(1) as inner:
        return sum(inner.map(square, range(limit)))


if __name__ == "__main__":
    with multiprocessing.Pool(2) as pool:
        pool.map(count, range(5))
    queue = multiprocessing.Queue()
    with multiprocessing.Pool(2, announce, [queue]):
        print(queue.get())
    with multiprocessing.Manager() as manager, ProcessPoolExecutor() as executor:
        print(list(executor.map(add_squares, [3, 4], chunksize=2)))
        items = manager.list()
        executor.submit(append, items).result()
        print(COUNTER.value, list(items))
