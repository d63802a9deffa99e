"""``swarm python``, and the replacements for ``ProcessPoolExecutor``, ``multiprocessing.Pool`` and joblib's backend.

Each of these may import those below it. ``docs/architecture.md`` has a diagram.

- ``launcher``: ``swarm python``, which replaces the program's pools and starts the broker.
- ``executor``, ``process_pool`` and ``joblib_backend``: the three drop-ins.
- ``core``: a pool's lanes, and the routing of its calls.
- ``planning`` and ``preparing``: the pickling of calls.
- ``replay`` and ``shortcut``: the reuse of results, and the shortest calls.
- ``scheduler``, ``groups`` and ``sharing``: the waiting calls, their groups, and their division between lanes.
- ``sending``: the code, globals and files that workers get.
- ``lanes`` and ``job``: this machine's processes, and the workers and tasks of a job.
- ``receiving``: the results, files and output of workers.
- ``imitation``: the guesses about the state that calls inherit, which are frozen.
- ``keys`` and ``recorder``: the calls in the journal.
- ``routing``, ``placement`` and ``reasons``: the decision where a call may run, and every reason to keep it here.
- ``hosts``: ``--on``, which starts workers through ``ssh`` or a scheduler.
- ``pickles``: the search for the globals that calls use.
- ``guest``: the code that runs only in a child process.
- ``checking``: the comparison of a call's results on both lanes.
- ``encoding``: the forms of values, exceptions, logs and settings, for both sides.
- ``resuming``: the journal, and the history of the shared files.
- ``files``: the snapshot, and the application of changes. ``swarm.apps.functions.view`` is the worker's side.
- ``forks``: the processes that pickle the program's objects for our own purposes.
- ``loading``: the import of the slow modules while the program runs.
- ``private_interfaces``: the list of the private names of Python and of libraries that we use.

``swarm python`` loads this package into a program's own environment, so all but its broker may need only the packages
that ``swarm.apps.programs.launcher.runtime`` lists.
"""
