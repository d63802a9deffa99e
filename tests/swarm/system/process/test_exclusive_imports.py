"""Imports in background threads."""

import sys

from harness.package_index import write_files
from swarm.system.process.lazy import import_exclusively

FIRST = """
import threading
from swarm.system.process.lazy import import_exclusively

thread = threading.Thread(target=import_exclusively, args=["second_library"])
thread.start()
thread.join(0.2)
has_waited = thread.is_alive()
"""


def test_an_import_waits_for_that_of_another_thread(tmp_path, monkeypatch):
    write_files(tmp_path, {"first_library.py": FIRST, "second_library.py": "VALUE = 2"})
    monkeypatch.syspath_prepend(tmp_path)

    import_exclusively("first_library").thread.join()

    assert sys.modules.pop("first_library").has_waited
    assert sys.modules.pop("second_library").VALUE == 2
