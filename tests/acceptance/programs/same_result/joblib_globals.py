"""loky copies the script's globals for each batch."""

import joblib
from _pace import ITEMS, pause

BASE = {"dt": 1, "mass": 1}
GRID = [0.0] * 20_000
SETTINGS = {"base": BASE}


class Model:
    count = 0


def make_counter():
    count = 0

    def advance():
        nonlocal count
        count += 1
        return count

    return advance


advance = make_counter()


def run(change, seen=[]):  # noqa: B006
    seen.append(change)
    BASE.update(change)
    GRID[0] += 1
    Model.count += 1
    pause()
    return BASE["dt"] * SETTINGS["base"]["mass"], GRID[0], Model.count, len(seen), advance()


changes = [{"dt": 10} if item < 20 else {"mass": 2} for item in ITEMS]
print(joblib.Parallel(2, batch_size=1)(map(joblib.delayed(run), changes)))
