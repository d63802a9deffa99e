"""The supervisor, which records what sent code opens, tests, lists, changes, runs and connects to.

A worker's process forks the supervisor, lets it attach with ``ptrace``, and installs a seccomp filter. From then on,
the process and all its descendants pause at each system call that takes a path or an address. The supervisor reads the
arguments, looks at the same path, and resumes the thread. Reading, writing and computing are not interrupted. This
needs Linux 5.3, and no privileges. If the supervisor dies, the kernel kills the processes, so none runs unobserved.

Seccomp's user notifications cost about the same, but a signal can interrupt the wait for one. ``stat`` then fails with
``EINTR``, which programs take for a missing file. No signal interrupts a traced thread's pause.

Only the caller knows whether it has what a call has missed. The record therefore has *findings*, which the caller
judges. Without isolation, a drop-in's call is stopped before its first lasting effect unless the caller has cleared
all of them.

This is no security boundary: it runs inside the sandbox, and a thread can change an argument after it was read.

``client.Supervisor`` is the interface. In the supervisor's process, ``server`` gets system calls from ``tracing``, and
passes them to ``files``, ``commands`` and ``sockets``. Those add to the ``record``. ``surroundings`` says what belongs
to the machine. On an added host, ``fetches`` first provides the files that a system call is about to use.

A *fault* is trouble of the host's own that may have damaged a call's files, so the call fails there. ``disks`` and
``jobs`` look for two kinds.
"""
