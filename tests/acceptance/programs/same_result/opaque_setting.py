# differs: no-local
"""A library's default is replaced with another object of its class, and neither has a pickle."""

import json
import multiprocessing

from _pace import ITEMS, pause

json._default_decoder = json.JSONDecoder(parse_float=str)


def parse(number):
    pause()
    return json.loads(f"{number}.10")


with multiprocessing.get_context("fork").Pool(2) as pool:
    print(pool.map(parse, ITEMS))
