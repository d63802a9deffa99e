STEP = 1


def load(**values):
    globals().update(values)


def advance(x):
    return x + STEP
