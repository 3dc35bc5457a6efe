"""Runs a command as a container runtime would: ``container.py SPECIFICATION``, with JSON.

The caller has unshared the mount namespace without changing its propagation. The command sees only
the given root directory and mounts.
"""

import ctypes
import json
import os
import socket
import sys

# mount(2), umount(2), prctl(2)
RDONLY, REMOUNT, BIND, REC, PRIVATE, SLAVE = 1, 32, 1 << 12, 1 << 14, 1 << 18, 1 << 19
DETACH = 2
CAPBSET_DROP = 24

libc = ctypes.CDLL(None, use_errno=True)


def check(result, what):
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), what)


def mount(source, target, flags, kind=""):
    check(libc.mount(source.encode(), target.encode(), kind.encode(), flags, None), target)


def bind(source, target, *, read_only=False, shared=False):
    os.makedirs(target if os.path.isdir(source) else os.path.dirname(target), exist_ok=True)
    if not os.path.exists(target):
        os.close(os.open(target, os.O_CREAT))
    mount(source, target, BIND | (REC if shared else 0))
    if not shared:
        mount("", target, PRIVATE)
    if read_only:
        mount("", target, REMOUNT | BIND | RDONLY)


def enter(root, mounts, *, read_only, privileged):
    holder = root
    while not os.path.ismount(holder):
        holder = os.path.dirname(holder)
    for path in ("/", holder):
        mount("", path, PRIVATE)
    bind(root, root)
    for name in ("proc", "sys", "old"):
        os.makedirs(f"{root}/{name}", exist_ok=True)
    mount("", f"{root}/proc", 0, "proc")
    if privileged:
        mount("", f"{root}/sys", 0, "sysfs")
    for source, target, options in mounts:
        bind(source, root + target, **options)
    os.chdir(root)
    check(libc.pivot_root(b".", b"old"), "pivot_root")
    mount("", "/old", SLAVE | REC)  # otherwise the host would lose its shared mounts
    check(libc.umount2(b"/old", DETACH), "/old")
    if read_only:
        mount("", "/", REMOUNT | BIND | RDONLY)


def main(spec):
    socket.sethostname(spec["hostname"])
    enter(spec["root"], spec["mounts"], read_only=spec["read_only"], privileged=spec["privileged"])
    if not spec["privileged"]:
        for capability in range(64):
            libc.prctl(CAPBSET_DROP, capability, 0, 0, 0)
    os.setgroups(spec["groups"])
    os.setgid(spec["gid"])
    os.setuid(spec["uid"])
    command, environment = spec["command"], spec["environment"]
    os.execve("/usr/bin/env", ["env", *command], environment)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
