"""New interpreters repeat the settings at the script's top, but not those of its main block."""

import calendar
import csv
import multiprocessing

from _pace import ITEMS, pause

csv.field_size_limit(10**8)


def run(_):
    pause()
    return csv.field_size_limit(), calendar.firstweekday()


if __name__ == "__main__":
    calendar.setfirstweekday(6)
    print(set(multiprocessing.get_context("spawn").Pool(2).map(run, ITEMS)))
