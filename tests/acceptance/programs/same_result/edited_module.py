"""A module is edited after its import, both before its first pool and between two pools."""

import multiprocessing
import pathlib

from _pace import ITEMS

SOURCE = "from _pace import pause\ndef run(x):\n    pause()\n    return x * {}\n"
for name in ("early", "late"):
    pathlib.Path(f"{name}.py").write_text(SOURCE.format(2))

import early  # noqa: E402
import late  # noqa: E402

print(sum(multiprocessing.get_context("fork").Pool(2).map(late.run, ITEMS)))
for module in (late, early):
    pathlib.Path(module.__file__).write_text(SOURCE.format(300))
    print(sum(multiprocessing.get_context("fork").Pool(2).map(module.run, ITEMS)))
