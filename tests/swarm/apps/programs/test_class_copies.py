"""The copy of a class that a library's metaclass has made behaves like the original."""

import subprocess
import sys

import pydantic
import pytest

from swarm.apps.programs.encoding.pickling import Pickler

VALIDATE = """
import pickle, sys
import swarm.apps.programs.encoding.pickling
Order, Customer = pickle.load(sys.stdin.buffer)
print(Order.model_validate({"customer": {"number": "7"}}))
"""
SEARCH = """
import pydantic
from swarm.apps.programs.pickles.state import State

class Order(pydantic.BaseModel): customer: "Customer"
class Customer(pydantic.BaseModel): number: int

search = State().search
search.pickle_part(Order)
print(sorted(key.name for key, _ in search.take_pending([])))
"""


@pytest.mark.slow
def test_a_model_that_names_a_later_class_completes_itself_on_first_use():
    order = pydantic.create_model("Order", __module__="__main__", customer="Customer")
    customer = pydantic.create_model("Customer", __module__="__main__", number=int)

    output = subprocess.check_output([sys.executable, "-c", VALIDATE], input=Pickler({}).dumps((order, customer)))

    assert output == b"customer=Customer(number=7)\n"


@pytest.mark.slow
def test_the_later_class_is_among_the_globals_that_a_call_needs():
    assert subprocess.check_output([sys.executable, "-c", SEARCH], text=True) == "['Customer', 'Order']\n"
