"""Small versions of real programs that got wrong results or wrong advice. ``suites.py`` has their options."""

import contextlib
import os
import tempfile
import urllib.request
from pathlib import Path

import stdio
from driver import capture, map_in_pool, run_checks


def unshared_output(item):
    stdio.write(item.target("txt"), stdio.read(f"inputs/{item.number}.txt"))


def skipped_thumbnail(item):
    if (content := stdio.read(item.source("txt"))) is not None:
        stdio.write(item.target("txt"), content[:10])


def missed_input(item):
    return stdio.read(item.source("txt")).upper()


def missed_index(item):
    return stdio.read("data/0.fa")[item.number :] + stdio.read("data/0.fa.fai")


def shell_variables(item):
    target = f"out/shell_variables/{item.number}$TAG.bin"
    capture("bash", "-c", f"head -c ${{COUNT:-10}} inputs/{item.number}.txt > {target}")


def unshared_glob(item):
    return capture("bash", "-c", f"cat {item.data}/{item.number}.tx* | wc -l")


def shell_function(item):
    return capture("bash", "-c", f"double {item.number}")


def unguarded_post(item):
    urllib.request.urlopen(item.url, b"").close()  # noqa: S310 -- it is the check's server


def guarded_post(item):
    with contextlib.suppress(OSError):
        unguarded_post(item)


def subprocess_post(item):
    capture("curl", "--data", "", item.url)


def created_directory(item):
    os.makedirs("results/created_directory", exist_ok=True)
    Path(f"results/created_directory/{item.number}.txt").write_text("done")


def optional_variable(item):
    return item.number * int(os.getenv("SCALE", "1"))


def optional_secrets(_item):
    return [len(value or "") for value in (os.getenv("HASH_KEY"), os.getenv("SORT_KEY"), os.getenv("SESSION"))]


def required_secret(_item):
    return len(os.environ["API_TOKEN"])


def save_frame(item):
    stdio.write(f"../sibling_directory/{item.number}.txt", b"frame")


def sibling_directory(items):
    os.mkdir("../sibling_directory")
    return map_in_pool(save_frame, items)


def save_part(path):
    Path(path).write_text("part")


def temporary_directory(items):
    with tempfile.TemporaryDirectory() as directory:
        map_in_pool(save_part, [f"{directory}/{item.number}" for item in items])
        return sorted(os.listdir(directory))


def repeated_import(items):
    import table

    try:
        map_in_pool(table.insert, items)
        return table.execute("SELECT number FROM rows ORDER BY number")
    finally:
        os.remove("rows.sqlite")  # its bytes depend on the order of the calls


if __name__ == "__main__":
    run_checks(
        [
            unshared_output,
            skipped_thumbnail,
            missed_input,
            missed_index,
            shell_variables,
            unshared_glob,
            shell_function,
            unguarded_post,
            guarded_post,
            subprocess_post,
            created_directory,
            optional_variable,
            optional_secrets,
            required_secret,
        ],
        [sibling_directory, temporary_directory, repeated_import],
    )
