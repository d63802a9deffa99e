"""Short calls whose results would change if a group mixed them up."""

import functools
import logging
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor

BUFFER = []


class Graph:
    def __init__(self, size):
        self.nodes = [object() for _ in range(size)]

    def find(self, node):
        return self.nodes.index(node)


def reuse(number):
    BUFFER[:] = [number]
    return BUFFER


def append(items, number):
    items.append(number)
    return len(items)


def report(number):
    if number % 7 == 0:
        print("printed", number, flush=True)
        logging.getLogger().warning("logged %d", number)
    if number % 40 == 39:
        raise KeyError(number)
    return {"$error": str(number)}


logging.basicConfig(stream=sys.stdout)
with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as executor:
    futures = [executor.submit(report, number) for number in range(100)]
    print([future.exception() or future.result() for future in futures], flush=True)
    print(list(executor.map(reuse, range(50))))
    for chunksize in (1, 20):
        print(list(executor.map(functools.partial(append, []), range(50), chunksize=chunksize)), flush=True)
with multiprocessing.get_context("fork").Pool() as pool:
    graph = Graph(2000)
    print(pool.map(graph.find, graph.nodes[:50]), pool.starmap(Graph.find, [(graph, one) for one in graph.nodes[:50]]))
    print(list(pool.imap(abs, range(3000))) == pool.map(abs, range(3000)))
