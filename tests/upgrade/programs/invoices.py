"""A program for 0.7.0, with plain functions and the options of task functions."""

import dataclasses
import datetime
import decimal
import enum
import json
import sys
import tempfile
from pathlib import Path

import swarm

settings = {}


class State(enum.Enum):
    OPEN = 1
    PAID = 2


@dataclasses.dataclass(frozen=True)
class Invoice:
    amount: decimal.Decimal
    state: State = State.OPEN

    def pay(self):
        return dataclasses.replace(self, state=State.PAID)


class Overdue(ValueError):
    def __init__(self, days):
        super().__init__(f"{days} days\noverdue")
        self.days = days


def set_currency(currency):
    settings["currency"] = currency


def echo(value):
    return value


def format_amount(amount):
    print(f"formatting {amount}", file=sys.stderr)
    return f"{amount} {settings['currency']}"


@swarm.task(keep_tuples=True, cores=1)
def halve(invoice: Invoice) -> tuple[Invoice, Invoice]:
    return (Invoice(invoice.amount / 2),) * 2


def join_files(directory):
    path = Path(tempfile.mkdtemp(), "joined.txt")
    path.write_text("".join(file.read_text() for file in sorted(directory.iterdir())))
    return swarm.File(path)


def fail(how):
    if how == "json":
        json.loads("{")
    if how == "empty":
        raise KeyError
    raise Overdue(30) from OSError(5, "no ledger")


def show_values(pool):
    values = [(1, (2,)), {(1, 2): {3}}, float("inf"), 1j, datetime.date(2020, 2, 29), bytearray(b"a"), State.PAID]
    print("values:", list(pool.map(echo, values, buffersize=2)))
    invoice = Invoice(decimal.Decimal("1.50"))
    print("method:", pool.submit(invoice.pay).result())
    print("initializer:", pool.submit(format_amount, 3).result())
    future = pool.submit(halve, invoice)
    print("kept tuple:", future.result())
    print("collected:", pool.get_future(future.id).result())
    Path("parts").mkdir()
    for name in "ab":
        Path("parts", name).write_text(f"part {name}\n")
    print("saved:", pool.submit(join_files, pool.put("parts")).result().save(".").name)


def show_errors(pool):
    for how, kind, names in [
        ("own", Overdue, "args days message __cause__"),
        ("json", json.JSONDecodeError, "pos msg"),
        ("empty", KeyError, "args"),
    ]:
        try:
            pool.submit(fail, how).result()
        except kind as error:
            print(f"{how} error:", type(error).__name__, [str(error), *(getattr(error, one) for one in names.split())])


if __name__ == "__main__":
    with swarm.Pool(1, initializer=set_currency, initargs=["EUR"]) as pool:
        show_errors(pool)
        show_values(pool)
