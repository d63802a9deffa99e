import random

from _pace import pause

random.seed(42)


def trial(_):
    pause()
    return random.random()
