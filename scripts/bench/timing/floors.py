"""The least work that gives the same output as a feature. Usage: floors.py FUNCTION

Each function reads the files that ``stage.write_inputs`` has put in the working directory.
"""

from __future__ import annotations

import csv
import sqlite3
import sys
from pathlib import Path

import orjson


def read_rows() -> list[dict[str, str]]:
    return [orjson.loads(line) for line in Path("exported.jsonl").read_bytes().splitlines()]


def write_jsonl() -> None:
    with Path("out/floor.jsonl").open("wb") as file:
        file.writelines(orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE) for row in read_rows())


def write_csv() -> None:
    with Path("out/floor.csv").open("w", newline="") as file:
        csv.writer(file).writerows(row.values() for row in read_rows())


def write_sqlite() -> None:
    rows = read_rows()
    database = sqlite3.connect("out/floor.sqlite")
    database.execute("DROP TABLE IF EXISTS pages")
    database.execute(f"CREATE TABLE pages ({', '.join(rows[0])})")
    database.executemany(f"INSERT INTO pages VALUES ({', '.join(f':{name}' for name in rows[0])})", rows)
    database.commit()
    database.close()


def write_parquet() -> None:
    import pyarrow.json
    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.json.read_json("exported.jsonl"), "out/floor.parquet")


def parse_pages() -> None:
    from selectolax.lexbor import LexborHTMLParser

    with Path("pages.html").open("rb") as pages, Path("out/floor.jsonl").open("wb") as file:
        for page in pages:
            row = {"heading": LexborHTMLParser(page).css_first("h1").text()}
            file.write(orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE))


if __name__ == "__main__":
    globals()[sys.argv[1]]()
