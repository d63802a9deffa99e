"""What a sandbox without the supervisor records. A recorder changes its process for good, so each test starts one."""

import json
import os
import subprocess
import sys
import zlib

import pytest

from harness.package_index import write_files

PROGRAM = """
import glob, io, json, os, pathlib, sqlite3, sys
from swarm.content.layout import Layout
from swarm.apps.functions.sandbox_recorder import SandboxRecorder
from swarm.apps.functions.inputs import read_arguments
from swarm.apps.functions.observer import Observer
from types import SimpleNamespace

top = os.getcwd()
layout = Layout(directory=top, home=top, shared=(f"{top}/data", f"{top}/single"))
recorder = SandboxRecorder(layout)
view = SimpleNamespace(layout=layout, recorder=recorder, prefix="", is_importing=False, has_directory=lambda _: False)
view.install_hooks = recorder.install
Observer(pathlib.Path(top, "bundle/code"), view).install()
recorder.begin_task()
for index, call in enumerate(sys.argv[1:]):
    recorder.begin_call(index)
    try:
        exec(call)
    except OSError:
        pass
    with recorder.pause():
        recorder.end_call(read_arguments(exec), (), lambda _: None)
    os.chdir(top)
    print(json.dumps(recorder.take_report()))
"""


@pytest.mark.slow
def test_what_python_reads_is_reported_although_the_record_is_incomplete(tmp_path):
    calls = {
        "open('data/a')": "data/a",
        "io.FileIO('data/unopened')": "data/unopened",
        "os.chdir('data'); io.FileIO('inner'); os.chdir('..')": "data/inner",
        "os.access('data/untested', os.F_OK)": "data/untested",
        "glob.glob('data/unlisted/*')": "data/unlisted/",
        "os.system('cat data/named 2> /dev/null')": "data/named",
        "os.fsencode('data/converted.h5')": "data/converted.h5",
        "sqlite3.connect('file:data/base?mode=rwc', uri=True)": "data/base",
        "pathlib.Path('single').exists()": "single",
    }
    write_files(tmp_path, {"data/a": "", "single": ""})
    command = [sys.executable, "-c", PROGRAM, *calls]
    output = subprocess.check_output(command, cwd=tmp_path, env={**os.environ, "TMPDIR": str(tmp_path)})
    for (call, name), (read_files, uses) in zip(calls.items(), map(json.loads, output.splitlines()), strict=True):
        assert (zlib.crc32(os.fsencode(f"{tmp_path}/{name}")) in read_files, uses) == (True, None), call
