"""loky copies the script's globals for each batch."""

import joblib
from _pace import ITEMS, pause

BASE = {"dt": 1, "mass": 1}
GRID = [0.0] * 20_000


class Model:
    count = 0


def run(change):
    BASE.update(change)
    GRID[0] += 1
    Model.count += 1
    pause()
    return BASE["dt"] * BASE["mass"], GRID[0], Model.count


changes = [{"dt": 10} if item < 20 else {"mass": 2} for item in ITEMS]
print(joblib.Parallel(2, batch_size=1)(map(joblib.delayed(run), changes)))
