"""A workload that remembers each file whose fsync has returned, and verifies them on any mount."""

import os
import random
import threading

from tidefs.tests.waiting import wait_until

SIZES = (100, 9_000, 70_000, 300_000)
"""The first two are stored by the metaservers, the others by the chunkservers."""
PAUSE_S = 0.1
"""Leaves processor time to the servers."""


def content(number):
    return random.Random(number).randbytes(SIZES[number % len(SIZES)])


class SyncedFiles:
    """Writes numbered files in a thread, and reads earlier ones back."""

    def __init__(self):
        self.synced = []
        self.errors = []
        self.wrong = []
        self._next = 0
        self._stopping = threading.Event()
        self._thread = None

    def start(self, directory):
        self._stopping.clear()
        self._thread = threading.Thread(target=self._work, args=(directory,), daemon=True)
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

    def _work(self, directory):
        choice = random.Random(0).choice
        while not self._stopping.wait(PAUSE_S):
            number, self._next = self._next, self._next + 1
            try:
                with (directory / str(number)).open("xb") as file:
                    file.write(content(number))
                    file.flush()
                    os.fsync(file.fileno())
                    self.synced.append(number)
                earlier = choice(self.synced)
                if (directory / str(earlier)).read_bytes() != content(earlier):
                    self.wrong.append(earlier)
            except OSError as error:
                self.errors.append(error)


def _is_intact(directory, number):
    try:
        return (directory / str(number)).read_bytes() == content(number)
    except OSError:
        return False
