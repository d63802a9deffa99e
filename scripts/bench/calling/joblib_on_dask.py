"""Start Dask with one worker on this core and one on another, and run a script.  Usage: joblib_on_dask.py CPU SCRIPT"""

import runpy
import subprocess
import sys

#: The benchmark gives this program a network namespace of its own.
PORT = 8786

if __name__ == "__main__":
    worker = [sys.executable, "-m", "dask", "worker", f"127.0.0.1:{PORT}", "--nthreads=1", "--no-nanny"]
    workers = [
        subprocess.Popen([*prefix, *worker, "--no-dashboard"]) for prefix in ([], ["taskset", "-c", sys.argv[1]])
    ]
    try:
        import joblib
        from dask.distributed import Client

        with Client(n_workers=0, scheduler_port=PORT, dashboard_address=None) as client:
            client.wait_for_workers(len(workers))
            with joblib.parallel_config(backend="dask"):
                runpy.run_path(sys.argv[2], run_name="__main__")
    finally:
        for process in workers:
            process.kill()
            process.wait()
