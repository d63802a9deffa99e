import functools

PARAMS = {"k": 1}


def with_params(params):
    def decorate(function):
        @functools.wraps(function)
        def call(x):
            return function(x, params)

        return call

    return decorate


@with_params(PARAMS)
def scale(x, params):
    return x * params["k"]


@functools.cache
def shift(x, offset=0):
    return x + offset


def check(x):
    assert x < 0
    return x * (10 if __debug__ else 1)
