"""The program changes a class's attribute, and settings in Python and in C."""

import calendar
import csv
import multiprocessing

from _pace import ITEMS, pause


def run(_):
    pause()
    return csv.excel.delimiter, calendar.firstweekday(), csv.field_size_limit()


csv.excel.delimiter = ";"
calendar.setfirstweekday(6)
csv.field_size_limit(10**8)
print(set(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
