"""A model's validators, options that are functions, a view of an array, and an accessor."""

import multiprocessing

import numpy as np
import pandas as pd
import pydantic
from _pace import ITEMS, pause

TABLE = np.zeros((2, 2))
ROW = TABLE[0]


class Range(pydantic.BaseModel):
    low: float
    high: float

    @pydantic.model_validator(mode="before")
    @classmethod
    def add_default(cls, values):
        return {"high": 9} | values

    @pydantic.model_validator(mode="after")
    def put_in_order(self):
        self.low, self.high = sorted((self.low, self.high))
        return self


def reject(*_):
    raise ArithmeticError


def show(_):
    pause()
    try:
        return np.float64(1) / 0
    except ArithmeticError:
        return repr(Range(low=12)), str(np.array([0.5])), str(pd.Series([1 / 3]))


def fill(x):
    pause()
    ROW[:] = x
    return int(TABLE.sum())


def has_accessor(_):
    pause()
    return hasattr(pd.DataFrame(), "geo")


np.set_printoptions(formatter={"float": "{:.3f}".format})
np.seterr(divide="call")
np.seterrcall(reject)
pd.options.display.float_format = lambda value: f"{value:.1f}"
for function in (show, fill):
    with multiprocessing.get_context("fork").Pool(2) as pool:
        print(set(pool.map(function, ITEMS)))


@pd.api.extensions.register_dataframe_accessor("geo")
class Geography:
    def __init__(self, table):
        self.table = table


print(set(multiprocessing.get_context("fork").Pool(2).map(has_accessor, ITEMS)))
