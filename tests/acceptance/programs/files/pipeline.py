import multiprocessing
from pathlib import Path

import stages

with multiprocessing.Pool(initializer=stages.open_journal) as pool:
    print(pool.map(stages.convert, sorted(stages.DATA.glob("*.txt"))))
    Path("results/separator").write_text("|")
    print(pool.apply(stages.combine, ["data/inbox"]))
    try:
        pool.apply(stages.fail)
    except ValueError:
        print(Path("results/partial.txt").stat().st_size)
