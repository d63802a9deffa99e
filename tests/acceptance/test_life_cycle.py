"""Without a login, pools start, fail and end as they do under ``python``."""

import pytest

pytestmark = pytest.mark.slow


def test_ctrl_c_lets_calls_finish_and_clean_up(caller):
    caller.compare_source("""
        import concurrent.futures, multiprocessing, os, signal, time
        signal.signal(signal.SIGINT, signal.default_int_handler)
        IGNORE = {"initializer": signal.signal, "initargs": (signal.SIGINT, signal.SIG_IGN)}
        SUBMITTED = multiprocessing.Semaphore(0)
        def work(number):
            try:
                if number == 0:
                    SUBMITTED.acquire()
                    time.sleep(0.1)
                    os.killpg(0, signal.SIGINT)
                    time.sleep(0.1)
                print("finished", number, flush=True)
            finally:
                time.sleep(0.05)
                print("saved", number, flush=True)
        def wait():
            SUBMITTED.release()
            while True:
                time.sleep(0.01)
        for options in ({}, IGNORE):
            try:
                with concurrent.futures.ProcessPoolExecutor(1, **options) as executor:
                    futures = [executor.submit(work, number) for number in range(5)]
                    wait()
            except KeyboardInterrupt:
                print([future.exception() for future in futures], flush=True)
        pool = multiprocessing.Pool(1, **IGNORE)
        try:
            SUBMITTED.release()
            pool.map(work, range(5), 1)
        except KeyboardInterrupt:
            pool.close()
            pool.join()
        """)


def test_an_uncaught_ctrl_c_waits_for_an_executor(caller):
    done = caller.run_source("""
        import concurrent.futures, time
        executor = concurrent.futures.ProcessPoolExecutor(1)
        executor.submit(time.sleep, 0.2)
        executor.submit(print, "saved")
        raise KeyboardInterrupt
        """)
    assert done.stdout == "saved\n"


def test_ended_pools_keep_no_processes_or_descriptors(caller):
    caller.compare_source("""
        import concurrent.futures, multiprocessing, os, time
        def use_executor():
            with concurrent.futures.ProcessPoolExecutor(1) as executor:
                return executor, executor.submit(abs, -1)
        kept = [use_executor()]
        count = len(os.listdir("/dev/fd"))
        kept += [use_executor() for _ in range(5)]
        while len(os.listdir("/dev/fd")) > count:
            time.sleep(0.01)
        closed = multiprocessing.Pool(2)
        results = closed.imap(abs, range(9))
        closed.close()
        print(multiprocessing.Pool(2).apply(abs, [-1]), list(results))
        print(concurrent.futures.ProcessPoolExecutor(2).submit(abs, -1).result())
        while multiprocessing.active_children():
            time.sleep(0.01)
        """)


def test_a_terminated_pool_starts_no_further_call(caller):
    caller.compare_source("""
        import multiprocessing, signal, sys, time
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
        STARTED = multiprocessing.Semaphore(0)
        def work(number):
            try:
                STARTED.release()
                while True:
                    time.sleep(0.01)
            finally:
                print("saved", number)
        with multiprocessing.Pool(1) as pool:
            for number in range(5):
                pool.apply_async(work, [number])
            STARTED.acquire()
        print(pool._pool[0].exitcode)
        """)


def test_a_pool_repeats_an_initializer_that_has_failed(caller):
    caller.compare_source("""
        import multiprocessing, os, sys
        def fail_once():
            if not os.path.exists(str(os.getppid())):
                os.mkdir(str(os.getppid()))
                sys.exit(1)
        def consume(queue):
            print(queue.get(), flush=True)
            queue.task_done()
            sys.exit(1)
        with multiprocessing.Pool(1, fail_once) as pool:
            print(pool.map(abs, [-1], chunksize=1), flush=True)
        queue = multiprocessing.JoinableQueue()
        with multiprocessing.Pool(1, consume, [queue]):
            for number in range(15):
                queue.put(number)
            queue.join()
        """)


def test_programs_can_watch_the_backlog(caller):
    caller.compare_source("""
        import concurrent.futures, multiprocessing, time
        RELEASED = multiprocessing.Event()
        def wait(_):
            return RELEASED.wait()
        with concurrent.futures.ProcessPoolExecutor(1) as executor:
            kept = executor.submit(wait, 0), executor.map(wait, range(20)), executor.map(wait, range(5), chunksize=2)
            print(len(executor._pending_work_items), executor._broken, len(executor._processes))
            RELEASED.set()
            while executor._pending_work_items:
                time.sleep(0.01)
        with multiprocessing.Pool(1) as pool:
            print(pool.map(abs, [-1]), pool._taskqueue.qsize(), pool._taskqueue.empty())
        """)


def test_a_result_that_cannot_be_pickled_has_the_standard_message(caller):
    caller.compare_source("""
        import multiprocessing
        class Handle(int):
            def __reduce_ex__(self, _):
                raise TypeError
        with multiprocessing.Pool(1) as pool:
            for submit in (pool.apply_async, pool.map_async):
                submit(Handle, [1], error_callback=print).wait()
        """)


def test_a_blocked_imap_does_not_stop_other_maps(caller):
    done = caller.run_source("""
        import multiprocessing, queue
        with multiprocessing.Pool(1) as pool:
            blocked = pool.imap(abs, iter(queue.Queue().get, None))
            print(list(pool.imap(abs, [-1])), pool.map(abs, [-2]))
        """)
    assert (done.stdout, done.stderr) == ("[1] [2]\n", "")


def test_a_call_may_create_a_pool_but_joblib_starts_none(caller):
    done = caller.run_source("""
        import joblib, multiprocessing, os
        def nest():
            with multiprocessing.Pool(1) as pool:
                is_other = pool.apply(os.getpid) != os.getpid()
            pids = joblib.Parallel(2)([joblib.delayed(os.getpid)()])
            return is_other, pids == [os.getpid()], multiprocessing.current_process().daemon
        pool = multiprocessing.Pool(1)
        print(pool.apply(nest))
        pool.close()
        pool.join()
        """)
    assert done.stdout == "(True, True, True)\n", done.stderr


def test_an_exception_arrives_although_its_constructor_takes_other_arguments(caller):
    done = caller.run_source("""
        import concurrent.futures, joblib, multiprocessing
        class Bad(Exception):
            def __init__(self, row, why):
                super().__init__(f"{row}: {why}")
                self.row = row
        class Unloadable:
            def __reduce__(self):
                return int, ("a",)
        def fail():
            raise Bad(3, "empty")
        def report(function, *args):
            try:
                function(*args)
            except Bad as error:
                print(error, error.row, "in fail" in str(error.__cause__))
        with multiprocessing.Pool(1) as pool, concurrent.futures.ProcessPoolExecutor(1) as executor:
            report(pool.apply, fail)
            report(executor.submit(fail).result)
            print(pool.starmap(Bad, [(4, "returned")]))
            assert isinstance(executor.submit(id, Unloadable()).exception(), concurrent.futures.BrokenExecutor)
        report(joblib.Parallel(2), [joblib.delayed(fail)()])
        """)
    raised = "3: empty 3 True\n"
    assert done.stdout == f"{raised * 2}[Bad('4: returned')]\n{raised}", done.stderr


def test_new_interpreters_can_import_this_project(caller):
    done = caller.run_source("""
        import multiprocessing, swarm
        if __name__ == "__main__":
            with swarm.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
                print(executor.submit(abs, -1).result(), flush=True)
            multiprocessing.get_context("forkserver").Process(target=print, args=[2]).start()
        """)
    assert (done.stdout, done.stderr) == ("1\n2\n", "")


@pytest.mark.parametrize("ending", ["pass", "pool.terminate()"])
def test_the_globals_of_the_script_are_finalized_at_exit(caller, ending):
    caller.compare_source(f"""
        import multiprocessing, os
        class Owner:
            def __del__(self):
                pool.terminate()
                os.write(2, b"finalized")
        def start():
            pass
        unclosed = open(os.dup(1), "w")
        pool = multiprocessing.Pool(2, start)
        owner = Owner()
        print(pool.map(abs, [-1, -2]), file=unclosed)
        {ending}
        """)


def test_ending_a_pool_with_unsent_calls_raises_no_sigpipe(caller):
    done = caller.run_source("""
        import multiprocessing, signal, time
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        with multiprocessing.Pool(1) as pool:
            pool.apply_async(time.sleep, [60])
            pool.apply_async(len, [bytes(1_000_000)])
            time.sleep(0.2)
        time.sleep(0.2)
        print("done")
        """)
    assert (done.returncode, done.stdout) == (0, "done\n")


def test_the_error_for_an_unpicklable_result_shows_it_after_one_attempt(caller):
    caller.compare_source("""
        import dataclasses, multiprocessing
        @dataclasses.dataclass
        class Handle:
            attempts: int = 0
            def __reduce__(self):
                self.attempts += 1
                raise TypeError("a handle cannot be pickled")
        with multiprocessing.Pool(1) as pool:
            pool.apply_async(Handle, error_callback=print).wait()
        """)
