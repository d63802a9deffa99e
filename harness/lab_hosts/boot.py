"""The first process of a host: build its file system in new namespaces, and start its daemons.

Usage: boot.py SETTINGS_JSON
"""

import ctypes
import json
import os
import struct
import subprocess
import sys
from pathlib import Path

# These calls have the same numbers on every architecture. mount(8) maps owners only from util-linux 2.39.
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442
_AT_FDCWD, _AT_EMPTY_PATH = -100, 0x1000
_OPEN_TREE_CLONE, _MOVE_MOUNT_F_EMPTY_PATH, _MOUNT_ATTR_IDMAP = 1, 4, 0x100000

_ENTER_ROOT = """
mount -t tmpfs -o mode=755 root root
cd root
mkdir -p dev/pts dev/shm proc sys run/sshd root mnt tmp var/tmp var/log home/user
for name in usr etc; do
  mkdir -p $name .layers/$name .layers/$name.work
  mount -t overlay -o lowerdir=/$name,upperdir=.layers/$name,workdir=.layers/$name.work overlay $name
done
cp -P /bin /sbin /lib* .
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/fd /dev/std* dev
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /run var/run
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount --bind ../tmp tmp
mount --bind ../var-tmp var/tmp
chmod 1777 tmp var/tmp dev/shm
cp -r --remove-destination ../etc .
chmod 600 etc/shadow etc/ssh/key
mount --bind ../../hosts etc/hosts
if [ -n "$HOME_BYTES" ]; then
  mount -t tmpfs -o size=$HOME_BYTES,mode=700 home home/user
else
  mount --bind "$HOME_SOURCE" home/user
fi
chown $USER_ID:$USER_ID home/user
if [ -n "$PYTHON_PREFIX" ]; then
  mkdir usr/local/python
  mount --bind -o ro "$PYTHON_PREFIX" usr/local/python
  ln -sf ../python/bin/python$PYTHON_VERSION usr/local/bin
fi
pivot_root . mnt
cd /
umount --lazy /mnt
rm -f $ABSENT
hostname -F /etc/hostname
"""


def call(number: int, *arguments: int | bytes) -> int:
    values = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result = ctypes.CDLL(None, use_errno=True).syscall(number, *values)
    if result < 0:
        raise OSError(ctypes.get_errno(), f"system call {number} failed for {arguments}")
    return result


def clone_as_user(path: str, user_id: int) -> int:
    """Return a detached mount of a path, in which root's files belong to the user."""
    argv = ["unshare", "--user", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{holder.pid}/{name}").write_text(f"0 {user_id} 1")
        tree = call(_OPEN_TREE, _AT_FDCWD, os.fsencode(path), _OPEN_TREE_CLONE | os.O_CLOEXEC)
        with open(f"/proc/{holder.pid}/ns/user") as namespace:
            attributes = struct.pack("4Q", _MOUNT_ATTR_IDMAP, 0, 0, namespace.fileno())
            call(_MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH, attributes, len(attributes))
    return tree


def main() -> None:
    settings = json.loads(sys.argv[1])
    os.umask(0o022)
    targets = {path: os.path.realpath(path) for path in settings["sees"]}
    trees = {path: clone_as_user(path, int(os.environ["USER_ID"])) for path in sorted(set(targets.values()))}
    subprocess.run(["sh", "-ec", _ENTER_ROOT], check=True)
    os.chdir("/")
    for path, tree in trees.items():
        os.makedirs(path, exist_ok=True)
        call(_MOVE_MOUNT, tree, b"", _AT_FDCWD, os.fsencode(path), _MOVE_MOUNT_F_EMPTY_PATH)
    for path, target in sorted(targets.items()):
        if not os.path.lexists(path):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            os.symlink(target, path)
    if not settings["has_user_namespaces"]:
        # The kernel refuses new user namespaces after a chroot, with the same error as on a hardened host.
        subprocess.run(["mount", "--rbind", "/", "/mnt"], check=True)
        os.chroot("/mnt")
        os.chdir("/")
    script = "".join(f"{daemon} & " for daemon in settings["daemons"]) + "wait"  # bash also reaps orphans
    os.execve("/bin/bash", ["init", "-c", script], {"PATH": os.environ["PATH"]})  # noqa: S606


if __name__ == "__main__":
    main()
