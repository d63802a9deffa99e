"""Map calls that need a compiled package, which installs much faster than scikit-learn."""

import joblib
from lxml import etree


def count_items(number):
    return len(etree.fromstring(f"<list>{'<item/>' * number}</list>"))


print(joblib.Parallel(n_jobs=-1)(joblib.delayed(count_items)(number) for number in range(4)))
