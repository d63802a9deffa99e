"""A program that starts bubblewrap, and chooses the ID of the sandbox's first process.

A new PID namespace numbers its processes from 1. Every sandbox would then have the same IDs, from which programs derive
seeds and file names. The owner of a namespace may set its next ID without privileges (see pid_namespaces(7)). That is
done from outside, while bubblewrap waits, so the sandbox gains no capability.

It runs as a script without packages: ``python process_ids.py SEED BWRAP ARGUMENT...``.
"""

import os
import sys

#: The lower IDs are typical of containers, and the higher ones are left for the process's descendants.
_MARGIN = 1000
#: A prime, so that consecutive seeds get distinct IDs, with room for descendants between them.
_STRIDE = 10_007
#: If the next ID cannot be set, fewer than this many short-lived threads use up the lower ones.
_MAX_USED = 2048
#: See ioctl_nsfs(2).
_NS_GET_USERNS = 0xB701


def main(seed: str, *command: str) -> None:
    info_read, info_write = os.pipe()
    block_read, block_write = os.pipe()
    if os.fork() == 0:
        try:
            if os.fork() == 0:  # the worker expects bubblewrap to have only one child
                os.close(info_write)
                _set_next_id(info_read, int(seed))
        finally:
            os._exit(0)  # this closes block_write, so the sandbox starts even if the system has refused
    os.wait()
    os.close(block_write)
    os.set_inheritable(info_write, True)
    os.set_inheritable(block_read, True)
    index = command.index("--unshare-all")  # an overlay's own bubblewrap may precede the sandbox's
    options = ("--info-fd", str(info_write), "--block-fd", str(block_read))
    os.execv(command[0], [*command[:index], *options, *command[index:]])  # noqa: S606 -- the worker has built it


def _set_next_id(info: int, seed: int) -> None:
    import ctypes  # these load while bubblewrap mounts its files
    import fcntl
    import json
    import threading

    with open(info, "rb") as file:
        init = json.load(file)["child-pid"]
    namespace = os.open(f"/proc/{init}/ns/pid", os.O_RDONLY)
    setns = ctypes.CDLL(None).setns
    if setns(fcntl.ioctl(namespace, _NS_GET_USERNS), 0) or setns(namespace, 0):
        return
    if os.fork():  # only children enter a PID namespace
        os.wait()
        return
    try:
        with open("/proc/sys/kernel/pid_max", "rb") as file:
            count = int(file.read()) - 2 * _MARGIN
        with open("/proc/sys/kernel/ns_last_pid", "wb") as file:
            file.write(b"%d" % (_MARGIN + seed * _STRIDE % count))
    except OSError:  # the kernel lacks the file, or a container has made it read-only
        for _ in range(seed * _STRIDE % _MAX_USED):
            thread = threading.Thread()
            thread.start()
            thread.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
