"""Query surveys, and convert them to FlatGeobuf, with GDAL. The paths are absolute."""

from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from pyogrio import raw

HERE = Path(__file__).resolve().parent


def convert(path):
    meta, _, geometry, fields = raw.read(path)
    query = f'SELECT (SELECT count(*) FROM "{path.stem}" b WHERE b.depth > a.depth) FROM "{path.stem}" a LIMIT 5'
    ranks = raw.read(path, sql=query, sql_dialect="SQLITE")[3][0]
    target = HERE / "layers" / f"{path.stem}.fgb"
    raw.write(str(target), geometry, fields, meta["fields"], geometry_type="Point", crs=meta["crs"])
    return int(ranks.sum())


if __name__ == "__main__":
    (HERE / "layers").mkdir(exist_ok=True)
    with ProcessPoolExecutor() as pool:
        print(list(pool.map(convert, sorted(HERE.glob("surveys/*.geojson")))))
