"""Calls that could lose data on a host. Each case has its own directory, and prints one line of JSON."""

import ctypes
import fcntl
import glob
import json
import logging
import mmap
import multiprocessing
import os
import shutil
import socket
import sqlite3
import stat
import subprocess
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

created = set()


def attempt(function, *arguments):
    def call():  # a pool gives up on a function that keeps failing, so each case has its own
        return function(*arguments)

    call.__name__ = call.__qualname__ = name
    future = pool.submit(call)
    return f"failed: {future.exception()}" if future.exception() else future.result()


def shell(top, command, *_named):
    return subprocess.getoutput(f"cd {top} && {command}")


def count_rows(path):
    with closing(sqlite3.connect(path)) as database:
        return database.execute("select count(*) from t").fetchone()[0]


def case_open_database(top):
    with closing(sqlite3.connect(top / "a.db")) as database:
        database.executescript("pragma journal_mode=wal; create table t (x); insert into t values (1)")
        database.execute("pragma wal_checkpoint(truncate)")
        outcome = attempt(count_rows, top / "a.db")
        other = [sys.executable, "-c", f"import sqlite3, sys; sqlite3.connect('{top}/a.db').executescript(sys.argv[1])"]
        for number in (2, 4):
            database.executescript(f"insert into t values ({number})")
            subprocess.run([*other, f"insert into t values ({number + 1})"], check=True)
    return outcome, count_rows(top / "a.db")


def log_line(path):
    with closing(logging.FileHandler(path)) as handler:
        handler.handle(logging.makeLogRecord({"msg": "call"}))
    return ""


def case_open_log(top):
    with open(top / "log", "a", buffering=1) as log:
        appended = attempt(log_line, top / "log")
        outcome = attempt(shell, top, "mv log log.1")
        log.write("program\n")
    return outcome, [appended, shell(top, "grep -r .")]


def case_held_lock(top):
    with open(top / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return attempt(shell, top, "flock -n lock rm lock"), os.listdir(top)


def case_free_lock(top):
    (top / "lock").touch()
    inode = (top / "lock").stat().st_ino
    return attempt(shell, top, ": > lock"), (top / "lock").stat().st_ino == inode


def keep_newest(top):
    for old in sorted(glob.glob(f"{top}/*"), key=os.path.getctime)[:-1]:
        os.remove(old)


def case_newest_file(top):
    shell(top, "touch m z c a k")
    return attempt(keep_newest, top), len(os.listdir(top))


def prune_directories(top, command):
    shell(top, "for one in m z c a k; do mkdir $one; echo > $one/data; done")
    return attempt(shell, top, command), len(os.listdir(top))


def case_newest_directory(top):
    return prune_directories(top, "ls -t | tail -n +2 | xargs rm -r")


def case_newer_directory(top):
    return prune_directories(top, "if [ m -nt z ]; then rm -r z; else rm -r m; fi")


def case_unknown_program(top):
    return prune_directories(top, "rm -r $(perl -e 'print((sort { -C $a <=> -C $b } glob q(*))[-1])')")


def case_recent_files(top):
    return prune_directories(top, "find -type f -cmin -5 -delete")


def case_old_files(top):
    shell(top, "mkdir deep; touch new.tmp; touch -d 2001-01-01 old.tmp deep/old.tmp")
    return attempt(shell, top, "find . -name '*.tmp' -mtime +7 -delete", *top.rglob("*.tmp")), shell(
        top, "find -type f"
    )


def case_found_owner(top):
    shell(top, "echo data | tee a b; chown nobody a")
    return attempt(shell, top, "find -type f -uid $(id -u) -delete"), len(os.listdir(top))


def delete_own(top):
    for path in sorted(top.iterdir()):
        if path.stat().st_uid == os.getuid():
            path.unlink()


def case_compared_owner(top):
    shell(top, "echo data | tee a b; chown nobody a")
    return attempt(delete_own, top), len(os.listdir(top))


def case_closed_directory(top):
    shell(top, "mkdir a b")
    return attempt(shell, top, "chmod 700 a; rmdir b; mkdir -m 750 b; touch a/key"), list_modes(top)


OLDEST = "$(perl -e 'print((sort { -C $a <=> -C $b } @ARGV)[-1])' %s)"


def case_read_directories(top):
    return prune_directories(top, f"cat */data; rm -r {OLDEST % '*'}")


def case_read_files(top):
    shell(top, "echo data | tee m z c a k")
    return attempt(shell, top, f"cat *; rm {OLDEST % '*'}"), len(os.listdir(top))


def case_older_slot(top):
    return prune_directories(top, "echo new > $(ls -dt m z | tail -n 1)/data")


def case_doubtful_slot(top):
    shell(top, "echo old | tee a b")
    return attempt(shell, top, f"echo new > {OLDEST % 'a b'}"), shell(top, "cat a b")


def case_opened_files(top):
    shell(top, "echo data | tee m z c a k")
    oldest = "opendir D, q(.); print((sort { open A, $a; open B, $b; -C A <=> -C B } grep /\\w/, readdir D)[-1])"
    return attempt(shell, top, f"echo new > $(perl -e '{oldest}')"), shell(top, "sort -u *")


def back_up(top, old):
    shutil.copytree(top / "in", top / "copy")
    os.remove(old)
    return ""


def case_backup(top):
    shell(top, "mkdir in; echo data | tee in/a in/b")
    return attempt(back_up, top, top / "in/a"), shell(top, "echo */*")


def case_archive(top):
    shell(top, "mkdir -p in/deep; echo data | tee in/a in/b $(seq -f in/deep/%g 50)")
    return attempt(shell, top, "tar cf in.tar in"), None


def case_tar_directory(top):
    shell(top, "mkdir in")
    return attempt(shell, top, "tar cf in.tar in"), None


def case_zip_directory(top):
    shell(top, "mkdir -p in/deep")
    return attempt(shutil.make_archive, top / "in", "zip", top / "in"), None


def case_archived_files(top):
    shell(top, "mkdir in; echo data > in/a")
    return attempt(shell, top, "tar cf in.tar in/*"), shell(top, "tar tf in.tar")


def case_unpacked_archive(top):
    shell(top, "mkdir in out; echo data > in/a; tar cf in.tar in")
    return attempt(shell, top, "tar xf in.tar -C out && tar cf again.tar -C out in"), shell(top, "tar xOf again.tar")


def case_refused_link(top):
    shell(top, "echo old > v1; ln -s v1 current")
    return attempt(shell, top, "cp v1 v2; ln -sf v2 current; rm v1"), shell(top, "cat current")


def case_refused_input(top):
    shell(top, "echo data | tee a .patterns")
    command = "grep -f .patterns a > b; rm a"
    attempt(shell, top, command)  # the process must report the same gap again
    return attempt(shell, top, command), shell(top, "ls")


def append_record(top):
    with open(top / "store", "a") as store:
        fcntl.flock(store, fcntl.LOCK_EX)
        print(store.tell(), file=store)


def case_appended_record(top):
    shell(top, "echo start > store")
    return attempt(append_record, top), shell(top, "cat store")


def start_writer(top):
    with open(top / "a", "w") as output:
        created.add(subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=output))


def case_unfinished_process(top):
    return attempt(start_writer, top), os.listdir(top)


def start_thread(top):
    threading.Timer(600, (top / "a").touch).start()


def case_unfinished_thread(top):
    return attempt(start_thread, top), os.listdir(top)


def touch_later(path):
    time.sleep(0.2)  # a busy machine may need more than the grace period to start a shell for this
    path.touch()


def write_later(top):
    threading.Timer(0.2, (top / "timer").touch).start()
    ThreadPoolExecutor().submit(touch_later, top / "pool")
    idle = ThreadPoolExecutor()
    created.add(idle)
    return idle.submit(str).result()


def case_late_files(top):
    return attempt(write_later, top), sorted(os.listdir(top))


def case_private_copies(top):
    shell(top, "mkdir -m 700 small; mkdir -p $(seq -f large/%g 60); chmod 700 large/$(ls -U large | tail -n 1)")
    for source, copy in [("small", "a"), ("small", "b"), ("large", "c")]:
        attempt(shutil.copytree, top / source, top / copy)
    attempt(os.mkdir, top / "d")
    return "", shell(top, "stat -c %a a b c d").split()


def case_named_files(top):
    shell(top, "mkdir old; touch old/a; echo a | tee b c d")
    command = "gzip b; sed -i s/a/b/ c; echo new > d; cat d > e; rm -r old"
    return attempt(shell, top, command, top / "b", top / "c", top / "old"), shell(top, "echo *; cat c e")


def case_mapped_file(top):
    (top / "state").write_text("0")
    values = []
    with open(top / "state", "r+b") as file, mmap.mmap(file.fileno(), 0) as state:
        for value in "12345":
            state[:] = value.encode()
            values.append(attempt(shell, top, "cat state"))
    return "", values


def fill_disk(top):
    ballast_bytes = shutil.disk_usage(top).free - 2_500_000
    assert ballast_bytes < 10**9, "this needs the host's small disk"
    shell(top, f"fallocate -l {ballast_bytes} ballast; dd if=/dev/zero of=data bs=1000000 count=4; rm ballast")


def case_full_disk(top):
    return attempt(fill_disk, top), os.listdir(top)


def read_new_global(_top):
    return FIRST_USED_LATE


FIRST_USED_LATE = ""


def case_second_function(top):
    (top / "a").write_text("a")
    attempt(os.remove, top / "a")
    return attempt(read_new_global, top), os.listdir(top)


def list_modes(top):
    return {str(path.relative_to(top)): f"{stat.S_IMODE(path.stat().st_mode):o}" for path in top.rglob("*")}


def case_private_directory(top):
    shell(top, "mkdir -m 700 in; mkdir -m 750 in/group")
    attempt(shutil.copytree, top / "in", top / "copy")
    return attempt(shell, top, "cp -r in/group group; mkdir -m 555 sealed"), list_modes(top)


def case_modes(top):
    shell(top, "touch a b c d; chmod 666 a; chmod 600 b")
    return attempt(
        shell, top, "chmod 644 a b; chmod 640 c; chmod 755 d; cp a e; touch f; mkdir g", *top.iterdir()
    ), list_modes(top)


def case_deleted_suffix(top):
    shell(top, "mkdir -p 'in/mail (deleted)'; echo a > 'in/mail (deleted)/a'")
    attempt(shutil.copytree, top / "in", top / "copy")
    return attempt(shell, top, "cd in/mail*; cp a b"), shell(top, "cat copy/*/a in/*/b")


def link_unnamed(top):
    with open(os.open(top, os.O_TMPFILE | os.O_WRONLY), "w") as file:
        file.write("data")
        if ctypes.CDLL(None).linkat(file.fileno(), b"", -100, bytes(top / "a"), 0x1000):  # it needs Linux 6.10
            (top / "a").write_text("data")
    return ""


def case_unnamed_file(top):
    return attempt(link_unnamed, top), shell(top, "cat a")


def case_background_job(top):
    return attempt(os.system, f"(echo start; tail -f /dev/null; echo end) > {top}/a &"), os.listdir(top)


def start_with_pair():
    own, other = socket.socketpair()
    with other:
        created.update([own, subprocess.Popen(["cat"], stdin=other)])
    return ""


def case_paired_server(_top):
    return attempt(start_with_pair), None


def start_with_socket(top, step):
    created.update(socket.socketpair())  # as an event loop has
    script = f"import signal, socket; own = socket.socket(); {step}; print(flush=True); signal.pause()"
    process = subprocess.Popen([sys.executable, "-c", script], cwd=top, stdout=subprocess.PIPE)
    created.add(process)
    return process.stdout.readline().decode().strip()


def case_background_client(top):
    return attempt(start_with_socket, top, "pass"), None


def case_socket_server(top):
    return attempt(start_with_socket, top, "own.bind(('127.0.0.1', 0)); own.listen()"), None


def case_size_limit(top):
    return attempt(shell, top, f"truncate -s {2 * 10**9} a; echo > b"), os.listdir(top)


def case_own_size_limit(top):
    attempt(shell, top, "ulimit -f 1; head -c 1000 /dev/zero > a")
    return "", (top / "a").stat().st_size


def start_server():
    created.add(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    return ""


def case_server(_top):
    return attempt(start_server), None


def copy_unobserved(top):
    os.listdir(top)
    with open(top / "copy", "wb", buffering=0) as copy:
        if not (pid := os.fork()):
            ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)  # PR_SET_DUMPABLE
            copy.write((top / "a").read_bytes())
            os._exit(0)
        os.waitpid(pid, 0)


def case_unreadable_process(top):
    (top / "a").write_text("data")
    return attempt(copy_unobserved, top), os.listdir(top)


def case_own_interpreter(top):
    shell(top, "cp /bin/sh tool; printf '#!./tool\necho ran' > script; chmod +x script")
    return attempt(shell, top, "./script > a"), shell(top, "cat a")


def case_index(top):
    outcome = attempt(shell, top, "echo > x.bam; until [ x.bai -nt x.bam ]; do echo > x.bai; done")
    return outcome, os.path.getmtime(top / "x.bai") > os.path.getmtime(top / "x.bam")


def case_hard_links(top):
    shell(top, "touch a; ln a b")
    return attempt(os.path.samefile, top / "a", top / "b"), None


def build(path):
    if path.parent not in created:
        created.add(path.parent)
        path.parent.mkdir(parents=True, exist_ok=True)
    return shell(".", f"echo > {path}")


def case_remembered_directory(top):
    outcomes = pool.map(build, [top / f"build/lib/{name}" for name in "abc"], chunksize=3)
    return "".join(outcomes), sorted(os.listdir(top / "build/lib"))


if __name__ == "__main__":
    os.umask(0o002)
    with ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as pool:
        for name in sys.argv[1:]:
            directory = Path("out", name)
            directory.mkdir(parents=True)
            print(json.dumps([name, globals()[f"case_{name}"](directory)]), flush=True)
