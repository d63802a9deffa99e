"""The caller's files on an added host, which fetches each one when a call first uses it.

Each process has a directory on the host's disk that stands for the caller's root, and that is almost empty at first.
While a thread is paused at a system call, the supervisor lets the ``mirror`` create whatever that call is about to
use. A file that is only listed or tested gets a *placeholder* with the right size, mode and time, which is filled
before any other use. If that fails, the system call is refused and the attempt has a gap, so no call reads the zeros.

The ``catalogue`` asks the caller and remembers its answers. They count for a task if they are newer than the submission
of its calls, so the caller need not track changes. ``predictions`` adds the files of the task's later calls to each
question. The ``view`` runs in the call's own process, where it records and undoes changes.
"""
