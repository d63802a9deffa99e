"""An imitation of macOS on Linux. Put this directory on ``PYTHONPATH``.

It removes the names that Python documents as unavailable on macOS, and adds ``F_FULLFSYNC``. Only our platform
package sees ``darwin`` as the platform, because trio and asyncio would otherwise ask for kqueue.
"""

import fcntl
import importlib
import os
import resource
import signal
import socket
import sys
import time

for module, prefixes in {
    os: ("sched_", "SCHED_", "O_TMPFILE", "O_PATH", "O_NOATIME", "pidfd_", "memfd_", "eventfd", "posix_f", "pipe2"),
    resource: ("prlimit",),
    signal: ("pidfd_", "sigwaitinfo", "sigtimedwait", "SIGRT", "SIGPWR"),
    socket: ("TCP_QUICKACK", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_CORK", "SOCK_NONBLOCK", "SOCK_CLOEXEC"),
    time: ("CLOCK_BOOTTIME", "CLOCK_TAI"),
}.items():
    for name in dir(module):
        if name.startswith(prefixes):
            delattr(module, name)
os.process_cpu_count = os.cpu_count  # Linux's version calls sched_getaffinity
socket.__all__ = [name for name in socket.__all__ if hasattr(socket, name)]
for name in ("fdatasync", "copy_file_range", "getrandom"):
    vars(os).pop(name, None)  # conda-forge's builds of Python lack some already

fcntl.F_FULLFSYNC = 51
linux_fcntl, linux_fsync = fcntl.fcntl, os.fsync


def macos_fcntl(descriptor, command, *arguments):
    if command != fcntl.F_FULLFSYNC:
        return linux_fcntl(descriptor, command, *arguments)
    sys.audit("macos.full_sync", descriptor)
    linux_fsync(descriptor)
    return 0


def macos_fsync(descriptor):
    sys.audit("macos.cached_sync", descriptor)
    linux_fsync(descriptor)


fcntl.fcntl, os.fsync = macos_fcntl, macos_fsync

sys.platform = "darwin"
for name in ("files", "pidfd", "processes", "resources", "sockets"):
    importlib.import_module(f"swarm.system.platform.{name}")
sys.platform = "linux"
