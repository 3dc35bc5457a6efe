"""Watches on real mounts, for tests and benchmarks."""

import json
import os
from pathlib import Path

from tidefs.client.fuse import mountinfo
from tidefs.client.mount import status_file
from tidefs.deploy.fstest.stress.workloads.file_calls import sync_directory
from tidefs.deploy.fstest.stress.workloads.inotify_calls import Inotify, Mask
from tidefs.tests.waiting import wait_until


def stats(path):
    return json.loads(os.getxattr(path, "user.tidefs.stats"))


def status(path):
    """The state of inotify on the mount of a path."""
    return stats(path)["inotify"]


def until_reported(there, has_seen):
    """Create files in a directory until a watcher on another mount has seen one of them. The mount
    of the watcher then knows the watch, and has reported all earlier changes of ``there``."""
    names = []

    def probe():
        if any(map(has_seen, names)):
            return True
        names.append(f"probe-{os.urandom(4).hex()}")
        (there / names[-1]).touch()
        sync_directory(there)
        return False

    wait_until(probe)


class Watcher:
    """An inotify instance. An event is a text such as ``CREATE|ISDIR top/name``, where ``top`` is
    the last component of the watched path."""

    def __init__(self, *paths):
        self.inotify = Inotify()
        self.events = []
        self._names = {}
        for path in paths:
            self.add(path)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.inotify.close()

    def add(self, path, label=None):
        self._names[self.inotify.add(path)] = Path(path).name if label is None else label

    def read(self):
        """All events since the last ``take``."""
        for event in self.inotify.read():
            assert Mask.Q_OVERFLOW not in event.mask
            path = "/".join(filter(None, (self._names[event.watch], event.name)))
            self.events.append(f"{event.mask.name} {path}")
        return self.events

    def has_seen(self, name):
        return any(event.endswith(name) for event in self.read())

    def take(self, there):
        """The events of all changes that were made through ``there``, a watched directory."""
        until_reported(there, self.has_seen)
        events, self.events = self.events, []
        return [event for event in events if "probe-" not in event]


def client_of(point):
    return status_file.status_of(mountinfo.mount_at(str(point))).pid


def replayers(point):
    found = []
    for children in Path(f"/proc/{client_of(point)}/task").glob("*/children"):
        for pid in children.read_text().split():
            if b"replayer_process" in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(int(pid))
    return found
