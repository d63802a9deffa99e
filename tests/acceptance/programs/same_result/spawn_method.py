"""New interpreters do not see what the main block has changed through an object's method."""

import multiprocessing

from _pace import ITEMS, pause


class Config:
    rate = 1

    def load(self):
        self.apply(5)

    def apply(self, rate):
        self.rate = rate


CONFIG = Config()


def run(x):
    pause()
    return x * CONFIG.rate


if __name__ == "__main__":
    CONFIG.load()
    print(sum(multiprocessing.get_context("spawn").Pool(2).map(run, ITEMS)))
