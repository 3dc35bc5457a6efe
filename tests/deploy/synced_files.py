"""A workload that remembers each file whose fsync has returned, and verifies them on any mount.

A separate process opens the files. Each child of the test closes its inherited descriptors before
it executes its program, and close(2) waits for the servers, which that program may have to start.
"""

import json
import os
import random
import subprocess
import sys
import threading
from pathlib import Path

from tidefs.tests.waiting import wait_until

SIZES = (100, 9_000, 70_000, 300_000)
"""The first two are stored by the metaservers, the others by the chunkservers."""
MODULE = "tidefs.tests.deploy.synced_files"
PAUSE_S = 0.1
"""Leaves processor time to the servers."""


def content(number):
    return random.Random(number).randbytes(SIZES[number % len(SIZES)])


class SyncedFiles:
    """Writes numbered files in the background, and reads earlier ones back."""

    def __init__(self):
        self.synced = []
        self.errors = []
        self.wrong = []
        self._next = 0
        self._stopping = threading.Event()
        self._thread = None

    def start(self, directory):
        self._stopping.clear()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        process = subprocess.Popen([sys.executable, "-m", MODULE, directory], **pipes)
        self._thread = threading.Thread(target=self._work, args=(process,), daemon=True)
        self._thread.start()

    def cancel(self):
        """Stop after the current file, without waiting for the thread."""
        self._stopping.set()

    def stop(self):
        self.cancel()
        self._thread.join()

    def advance(self):
        """Return when files of every size were synced."""
        goal = len(self.synced) + 2 * len(SIZES)
        wait_until(lambda: len(self.synced) >= goal)

    def lost(self, directory):
        """The synced files that are missing or different in a directory."""
        return [number for number in list(self.synced) if not _is_intact(directory, number)]

    def _work(self, process):
        def call(verb, number):
            print(verb, number, file=process.stdin, flush=True)
            result, error = json.loads(process.stdout.readline())
            if error:
                raise OSError(*error)
            return result

        choice = random.Random(0).choice
        with process:
            while not self._stopping.wait(PAUSE_S):
                number, self._next = self._next, self._next + 1
                try:
                    call("write", number)
                    self.synced.append(number)
                    call("close", number)
                    if not call("compare", earlier := choice(self.synced)):
                        self.wrong.append(earlier)
                except OSError as error:
                    self.errors.append(error)


def _is_intact(directory, number):
    try:
        return (directory / str(number)).read_bytes() == content(number)
    except OSError:
        return False


def _serve(directory):
    """Execute each request on the standard input, and print its result and its error."""
    descriptor = None
    for line in sys.stdin:
        verb, number = line.split()
        path, data, result, failure = directory / number, content(int(number)), None, None
        try:
            if verb == "write":
                descriptor = _write(path, data)
            elif verb == "close":
                os.close(descriptor)
            else:
                result = path.read_bytes() == data
        except OSError as error:
            failure = error.errno, error.strerror, str(path)
        os.write(sys.stdout.fileno(), json.dumps([result, failure]).encode() + b"\n")


def _write(path, data):
    """Create and sync a file, and return its open descriptor."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666)
    try:
        while data:
            data = data[os.write(descriptor, data) :]
        os.fsync(descriptor)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


if __name__ == "__main__":
    _serve(Path(sys.argv[1]))
