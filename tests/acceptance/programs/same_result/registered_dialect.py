import csv
import multiprocessing

from _pace import ITEMS, pause

csv.register_dialect("logger", delimiter=";")


def parse(number):
    pause()
    return next(csv.reader([f"{number};2,5"], dialect="logger"))


with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(parse, ITEMS))
