"""The import hook that records the variables of libraries."""

import json
import subprocess
import sys
import zipfile

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.tied import tied

FILES = {
    "lib/__init__.py": "from lib import early\nearly.LIMIT = 2",
    "lib/early.py": "LIMIT = 1\nSTYLE = 'plain'",
    "lib/late.py": "LIMIT = 1",
    "lib/broken.py": "1 / 0",
}
PROGRAM = """
import importlib.util, json, sys, traceback
class Delegating:
    def find_spec(self, *args):
        return next(filter(None, (one.find_spec(*args) for one in sys.meta_path if one is not self)), None)
from swarm.apps.programs import core
sys.meta_path.insert(1, Delegating())
sys.path.append(sys.argv[1])
import lib.late, xmlrpc.client
for module, name in [(lib.early, "STYLE"), (lib.late, "LIMIT"), (xmlrpc.client, "MAXINT")]:
    setattr(module, name, 3)
try:
    import lib.broken
except ZeroDivisionError as error:
    files = [frame.filename for frame in traceback.extract_tb(error.__traceback__)]
changed = sys.modules[core.watch_imports.__module__].list_changed()
print(json.dumps({
    "changed": sorted(str(one) for one in changed if one.module.startswith(("lib", "xmlrpc"))),
    "has_our_frame": core.watch_imports.__code__.co_filename in files,
    "loaders": [type(one).__name__ for one in (xmlrpc.client.__loader__, importlib.util.find_spec("wave").loader)],
}))
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_archive", [False, True])
def test_a_module_is_recorded_when_the_import_of_its_package_ends(tmp_path, is_archive):
    directory = tmp_path / "site-packages"
    directory.mkdir()
    with zipfile.ZipFile(directory / "lib.zip", "w") as archive:
        for name, source in FILES.items():
            archive.writestr(name, source)
        archive.extractall(directory)
    command = [sys.executable, "-c", PROGRAM, str(directory / "lib.zip" if is_archive else directory)]

    output = subprocess.check_output(tied(command), timeout=TEST_TIMEOUT_S)

    assert json.loads(output) == {
        "changed": ["lib.early.STYLE", "lib.late.LIMIT", "xmlrpc.client.MAXINT"],
        "has_our_frame": False,
        "loaders": ["SourceFileLoader", "SourceFileLoader"],
    }
