"""Calls take long enough for workers to help."""

import time

ITEMS = range(40)


def pause():
    time.sleep(0.25)
