"""A module beside which Numba keeps compiled code."""

import numba


@numba.njit(cache=True)
def square(number):
    return number * number


def compute(item):
    return square(item.number)
