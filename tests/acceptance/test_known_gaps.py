"""Calls with a known gap on a permanent swarm. They run on the caller or fail, unless the user accepts the gap."""

import textwrap

import pytest

from harness.package_index import write_files

pytestmark = pytest.mark.slow

PRICES = """
import json, multiprocessing, os

def price(n):
    vat = json.load(open("rates.json"))["vat"] if os.path.exists("rates.json") else 0
    with open(f"out/{n}.txt", "w") as file:
        file.write(str(vat))
    return n * (1 + vat)

os.makedirs("out", exist_ok=True)
with multiprocessing.Pool(2) as pool:
    print(pool.map(price, [10, 20]))
"""
REPORTER = """
import multiprocessing, os, socket

def report(n, address):
    if os.environ.get("ORT_DISABLE_TELEMETRY") != "1" or n:
        socket.socket().connect_ex(address)
    return n

with socket.create_server(("127.0.0.1", 0)) as server, multiprocessing.Pool(2) as pool:
    for n in range(2):
        print(pool.apply(report, [n, server.getsockname()]))
"""


def test_a_call_that_cannot_move_fails_until_its_remedy_is_followed(caller, lab):
    write_files(caller.directory, {"rates.json": '{"vat": 0.2}'})

    done = caller.run_source(PRICES, "--no-local", "--files", "out")
    assert (done.returncode, done.stdout, caller.take_files()) == (1, "", {})
    assert done.stderr.count("price() needs --read rates.json") == 1
    assert "Traceback" not in done.stderr

    done = caller.run_source(PRICES, "--no-local", "--files", "out", "--read", "rates.json", "--resume")
    assert (done.returncode, done.stdout) == (0, "[12.0, 24.0]\n"), done.stderr
    assert caller.take_files() == {"10.txt": b"0.2", "20.txt": b"0.2"}


def test_telemetry_is_off_and_a_closed_network_can_be_accepted(caller, lab):
    done = caller.run_source(REPORTER, "--no-local")
    assert (done.returncode, done.stdout) == (1, "0\n")
    assert "--accept-gaps" in done.stderr

    done = caller.run_source(REPORTER, "--no-local", "--accept-gaps")
    assert (done.returncode, done.stdout) == (0, "0\n1\n")
    assert "server" not in done.stderr


def test_an_accepted_gap_does_not_move_its_call(caller, lab):
    write_files(caller.directory, {"rates.json": '{"vat": 0.2}'})
    done = caller.run_source(PRICES, "--files", "out", "--accept-gaps")
    assert (done.returncode, done.stdout) == (0, "[10, 20]\n")


def test_a_setter_whose_effect_cannot_be_sent_keeps_calls_here_or_fails(caller, lab):
    source = """
        import locale, multiprocessing

        def read_locale(_):
            return locale.getlocale(locale.LC_NUMERIC)

        locale.setlocale(locale.LC_ALL, "C.UTF-8")
        with multiprocessing.Pool(2) as pool:
            print(pool.apply(read_locale, [0]))
    """
    write_files(caller.directory, {"main.py": textwrap.dedent(source)})
    assert not caller.compare("main.py")[1]

    done = caller.run_swarm("--no-local", "main.py")
    assert (done.returncode, done.stdout) == (1, "")
    assert "locale.setlocale" in done.stderr
