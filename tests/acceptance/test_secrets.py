"""A program's secrets stay on its machine, unless the user names them."""

import pytest

from harness.caller import SWARM
from harness.code_swarm import is_stored
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S

STAYING = {"DB_PW": "stays7hunter", "OPENAI": "sk-stays8Zr2LmX0vT5nB7kD3wY", "API_TOKEN": "stays-token-value"}
DOTENV = STAYING | {"REGION": "eu-west-1", "SERVICE": "named9Zr2LmX0vT5nB7k", "SIGNING": "object8Zr2LmX0vT5nB7k"}
START = """
import concurrent.futures, multiprocessing, os, sys
if os.path.exists(DOTENV := os.path.join(os.path.dirname(__file__), ".env")):
    os.environ.update(line.split("=") for line in open(DOTENV).read().split())
"""


@pytest.fixture(autouse=True)
def _project(caller):
    write_files(caller.directory, {"app/.env": "".join(f"{name}={value}\n" for name, value in DOTENV.items())})


def compare(caller, source, *options):
    write_files(caller.directory, {"app/main.py": START + source})
    messages, functions = caller.compare("app/main.py", options=options)
    return " ".join(messages.split()), functions


def test_planted_values_stay(caller, lab):
    source = """
import types
settings = types.SimpleNamespace(batch=2, signer=os.environ["SIGNING"])
URL = "postgresql://app:url-planted@db.example/app"
def plain():
    names = [name for name in os.environ if name.isupper() and os.environ[name].startswith(("stays", "sk-"))]
    assert not (names and os.path.exists("/.swarm")), f"a sandbox has {names}"
    return os.environ["REGION"]
def with_file(): return os.path.exists(path := "app/data/config.yaml") and len(open(path).read())
def with_listing(): return sorted(os.listdir("app/data"))
def with_object(): return settings.batch
def with_url(): return len(URL)
for function in (plain, with_file, with_listing, with_object, with_url):
    with multiprocessing.Pool(2) as pool:
        print(pool.apply(function))
"""
    files = {"rclone.conf": "", "profile.json": lab.keys["alice"], "config.yaml": "password: file7planted\n"}
    write_files(caller.directory / "app/data", files)
    messages, functions = compare(caller, source, "--read", "app/data")
    assert functions == {"main.plain", "main.with_file", "main.with_listing"}
    assert messages.count("runs on this machine") == 4
    for notice in (
        "Sending these environment variables: REGION",
        "stay here: API_TOKEN, DB_PW, OPENAI, SERVICE, SIGNING To send a variable, use swarm python --env",
        "the global settings has the value of SIGNING in .env",
        "the global URL has a URL with a password",
        "not sent: app/data/config.yaml: it has a value for password app/data/profile.json: it has a key of the swarm",
        "--read app/data/config.yaml",
    ):
        assert notice in messages
    assert "planted" not in messages
    for secret in ("url-planted", "file7planted", DOTENV["SIGNING"], lab.keys["alice"]):
        assert not is_stored(secret, lab.worker.data)


@pytest.mark.parametrize("pool", ["fork", "joblib"])
def test_a_call_that_looks_for_a_withheld_variable_runs_here(caller, lab, pool):
    source = """
import string, joblib
PADDING = "x" * 100_000
def look(name, padding):
    value = string.Template(f"${name}").safe_substitute(os.environ)  # a library looks, and tolerates the gap
    print(name, file=open("app/results/log", "a"))
    return value, len(padding + PADDING)
def run(function, items):
    if POOL == "joblib":
        return joblib.Parallel(2)(joblib.delayed(function)(*item) for item in items)
    return pool.starmap(function, items)
os.makedirs("app/results", exist_ok=True)
open("app/results/log", "w").close()
pool = multiprocessing.Pool(2) if POOL == "fork" else None
print(run(look, [(name, "y" * 50_000) for name in ["REGION", "DB_PW", "OPENAI", "REGION"]]))
print(sorted(open("app/results/log")), run(pow, [(2, 3)]))
"""
    messages, functions = compare(caller, f"POOL = {pool!r}\n{source}", "--files", "app/results")
    assert "main.look() runs on this machine, because it needs the variable" in messages
    assert "pow() runs" not in messages
    assert "builtins.pow" in functions


def test_a_failing_initializer_and_an_unread_future_also_run_here(caller, lab):
    source = """
def connect(name):
    global LENGTH
    LENGTH = len(os.environ[name])
def show():
    print(LENGTH)
concurrent.futures.ProcessPoolExecutor(initializer=connect, initargs=["API_TOKEN"]).submit(show)
"""
    assert "needs the variable API_TOKEN" in compare(caller, source)[0]


def test_with_a_label_such_a_call_fails_with_the_remedy(caller, lab):
    source = "print(multiprocessing.Pool().map(os.getenv, ['DB_PW']))"
    write_files(caller.directory, {"app/main.py": START + source})
    options = ["--label", "sandbox:files"]
    done = caller.run_swarm(*options, "app/main.py")
    assert (done.returncode, done.stdout) == (1, "")
    assert "use swarm python --env DB_PW" in done.stderr
    assert compare(caller, source, *options, "--env", "DB_PW")[1] == {"os.getenv"}


def test_a_module_that_reads_a_token_on_import_runs_on_workers_if_the_gap_is_accepted(caller, lab):
    write_files(caller.directory, {"app/config.py": "import os\nTOKEN = os.getenv('API_TOKEN')\ndef f(): return 1"})
    source = "import config\nprint(multiprocessing.Pool().apply(config.f))"
    assert compare(caller, source, "--label", "sandbox:files", "--accept-gaps")[1] == {"config.f"}


def test_a_refused_argument_fails_only_its_own_call(caller, lab):
    source = """
pool = multiprocessing.Pool()
try:
    pool.apply(len, [os.environ["API_TOKEN"]])
except Exception as exc:
    print(exc, file=sys.stderr)
print(pool.apply(len, ["x"]))
"""
    assert "has the value of the secret variable API_TOKEN" in compare(caller, source)[0]


def test_shutting_down_does_not_wait_for_a_submission_that_has_no_worker(caller, lab):
    source = """
import concurrent.futures, os, sys, threading
pool = concurrent.futures.ProcessPoolExecutor()
threading.Thread(target=pool.submit, args=[int], daemon=True).start()
input()
pool.shutdown(wait=False, cancel_futures=True)
os._exit(7)
"""
    process = caller.start(SWARM, "python", "--label", "nobody", "-c", source)
    assert "Waiting for a worker" in process.stderr.readline()
    process.communicate("\n", TEST_TIMEOUT_S)
    assert process.returncode == 7


def test_a_global_with_a_password_from_a_private_file_stays_unless_it_is_named(caller, lab):
    source = """
settings = dict(line.split("=") for line in open(DOTENV).read().split() if line.startswith("DB_"))
def work(): return len(settings)
print(multiprocessing.Pool(2).apply(work))
"""
    program = START.replace("os.environ.update(", "(") + source  # like pydantic-settings, it sets no variable
    write_files(caller.directory, {"app/main.py": program})

    messages, functions = caller.compare("app/main.py")

    assert not functions
    assert "the global settings has the value of DB_PW in .env, so it was not sent" in " ".join(messages.split())
    assert "swarm python --env DB_PW" in " ".join(messages.split())
    assert caller.compare("app/main.py", options=["--env", "DB_PW"])[1] == {"main.work"}


def test_a_module_with_a_key_is_sent_only_if_it_is_named(caller, lab):
    key = "-----BEGIN EC " + "PRIVATE KEY-----\n" + "A" * 64
    write_files(caller.directory, {"app/signing.py": f"def sign(): return len({key!r}[1:].strip())"})
    source = "import signing\nprint(multiprocessing.Pool(2).apply(signing.sign))"

    messages, functions = compare(caller, source)

    assert not functions
    assert "swarm python --read app/signing.py" in messages
    assert compare(caller, source, "--read", "app/signing.py")[1] == {"signing.sign"}


def test_a_later_call_may_name_a_variable_that_is_no_secret(caller, lab):
    write_files(caller.directory, {"app/.env": "GREETING=Hello,world!\nDB_PW=stays7hunter"})
    source = """
def first(): return 1
def second(): return os.popen("echo $GREETING").read()
def third(): return os.popen("echo $DB_PW").read()
pool = multiprocessing.Pool(2)
print(pool.apply(first), pool.apply(second), pool.apply(third))
"""
    messages, _ = compare(caller, source)
    assert "Sending these environment variables: GREETING" in messages
    assert messages.count("runs on this machine") == 1
    assert "third() runs on this machine, because it needs the variable DB_PW" in messages


def test_calls_leave_the_sandbox_once_the_program_changes_its_path(caller, lab):
    source = """
def portable(): return os.popen("echo $MPLBACKEND").read()
def sort(): return os.popen("sort /dev/null").read()
os.system("mkdir -p tools; ln -sf /bin/echo tools/sort")
for function, name, value in ((portable, "MPLBACKEND", "svg"), (sort, "PATH", "tools:" + os.environ["PATH"])):
    os.environ[name] = value
    with multiprocessing.Pool(2) as pool:
        print(pool.apply(function))
"""
    messages, functions = compare(caller, source)
    assert functions == {"main.portable"}
    assert "workers set themselves (PATH)" in messages


def test_a_lookup_in_a_shell_or_a_copy_also_runs_here(caller, lab):
    source = """
COMMAND = "echo $DB_PW"
def in_shell(): return os.popen(COMMAND).read()
def in_copy(name): return dict(os.environ).get(name, "a wrong default")
def elsewhere(): return os.popen("echo $REGION").read(), "REGION" in dict(os.environ)
for function, args in ((elsewhere, []), (in_shell, []), (in_copy, ["OPENAI"])):
    with multiprocessing.Pool(2) as pool:
        print(pool.apply(function, args))
"""
    messages, _ = compare(caller, source)
    assert messages.count("runs on this machine") == 2
    assert "elsewhere() runs" not in messages


def test_each_file_gets_one_decision(caller, lab):
    files = {"pkg/__init__.py": "def f(): return 1", "pkg/local_settings.py": "", ".gitignore": "local_*"}
    files |= {"secrets.py": "", ".env": "DB_PW=hunter22\nREGION=eu-west-1"}
    source = "import multiprocessing, pkg, secrets\nwith multiprocessing.Pool() as pool: print(pool.apply(pkg.f))"
    write_files(caller.directory / "one", files | {"main.py": source})
    listing = caller.run_swarm("--dry-run", "--files", "one", "one/main.py").stdout
    for text in (listing, caller.compare("one/main.py", options=["--files", "one"])[0]):
        assert "local_settings" not in text.partition("These files are not sent:")[2]
        assert text.count("one/secrets.py: it may have credentials") == 1
    assert "if the program loads one/.env:\n  DB_PW stays here\n  REGION is sent\n" in listing


CLOSED = """
import concurrent.futures, csv, joblib, multiprocessing
def square(number): return number * number
def map_and_close():
    pool = multiprocessing.Pool(2)
    results = pool.imap(square, range(4))
    pool.close()
    return pool, list(results)
def use_executor():
    with concurrent.futures.ProcessPoolExecutor(2) as pool:
        return pool, list(pool.map(square, range(4)))
def use_joblib():
    pool = joblib.Parallel(2)
    return pool, pool(joblib.delayed(square)(number) for number in range(4))
for run in (map_and_close, use_executor, use_joblib):
    writer = csv.writer(open("out.csv", "w"))
    pool, values = run()
    writer.writerow(values)
    del writer
    print(open("out.csv").read())
out = open("out.txt", "w")
pool = multiprocessing.Pool(2)
out.write(str(pool.apply(square, [3])))
out = open("out.txt")
print(out.read())
"""


def test_a_closed_pool_lets_go_of_the_globals(caller, lab):
    caller.compare("-c", CLOSED)


@pytest.mark.slow
def test_a_closed_pool_lets_go_of_the_globals_on_the_own_lane(caller):
    caller.compare("-c", CLOSED, options=["--local"])
