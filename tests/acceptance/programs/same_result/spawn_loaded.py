"""New interpreters do not see what the main block has had another module change."""

import multiprocessing

import _settings
from _pace import ITEMS, pause


def run(x):
    pause()
    return _settings.advance(x)


def main():
    _settings.load(STEP=5)
    print(sum(multiprocessing.get_context("spawn").Pool(2).map(run, ITEMS)))


if __name__ == "__main__":
    main()
