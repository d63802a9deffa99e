"""A fork reseeds the generator that a module has seeded."""

import multiprocessing

from _pace import ITEMS
from _seeded import trial

print(len(set(multiprocessing.get_context("fork").Pool(2).map(trial, ITEMS, 1))))
