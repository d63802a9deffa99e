# python: -bb
# differs: no-local
"""A running interpreter cannot be given this option."""

import multiprocessing

from _pace import ITEMS, pause


def run(_):
    pause()
    try:
        return str(b"")
    except BytesWarning:
        return "refused"


print(set(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
