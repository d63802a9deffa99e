"""Map calls that need a compiled package, which installs much faster than scikit-learn."""

import multiprocessing

from lxml import etree


def count_items(number):
    return len(etree.fromstring(f"<list>{'<item/>' * number}</list>"))


if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        print(pool.map(count_items, range(4)))
