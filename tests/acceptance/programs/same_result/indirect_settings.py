"""Settings behind aliases, a registration, a signal's handler, and a module that calls import."""

import csv
import html.entities
import multiprocessing
import random
import signal
import xml.etree.ElementTree as ET

import _seeded  # noqa: F401
from _pace import ITEMS, pause


def interrupt(*_):
    raise InterruptedError


def configure():
    dialect = csv.excel
    dialect.delimiter = ";"


def run(_):
    import _seeded  # noqa: F401, F811, PLC0415

    pause()
    try:
        signal.raise_signal(signal.SIGUSR1)
    except InterruptedError:
        is_seeded = random.random() == random.Random(42).random()
    element = ET.tostring(ET.Element("{urn:lab}run"))
    return (csv.excel.delimiter, html.entities.name2codepoint["amp"], element, is_seeded)


configure()
table = vars(html.entities).get("name2codepoint")
table["amp"] = 43
ET.register_namespace("lab", "urn:lab")
signal.signal(signal.SIGUSR1, interrupt)
print(set(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
