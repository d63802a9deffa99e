"""loky copies the script's globals for each batch."""

import joblib
from _pace import ITEMS, pause

BASE = {"dt": 1, "mass": 1}


def run(change):
    BASE.update(change)
    pause()
    return BASE["dt"] * BASE["mass"]


changes = [{"dt": 10} if item < 20 else {"mass": 2} for item in ITEMS]
print(joblib.Parallel(2, batch_size=1)(map(joblib.delayed(run), changes)))
