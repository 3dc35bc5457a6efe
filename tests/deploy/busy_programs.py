"""Programs that keep a mount busy, and that must not see an error: writers of large and of small
files, a synced appender with an open file, and SQLite."""

import random
import subprocess
from contextlib import ExitStack, contextmanager

from tidefs.fs.limits import MIB
from tidefs.tests.deploy.synced_files import SyncedFiles
from tidefs.tests.mount.synced_files import Database, Log, writing
from tidefs.tests.waiting import wait_until

LARGE_BYTES = (70 * MIB, 9 * MIB)
"""The first file has two chunks."""
COPY = """
until [ -e "$1.stop" ]; do
    dd if="$1" of="$2" bs=1M conv=fsync status=none && cmp "$1" "$2" && echo >> "$1.done" || exit 1
done
"""


class Copier:
    """Overwrites a file of the mount with the local file ``source``, again and again."""

    def __init__(self, source, size_bytes, directory):
        self._source = source
        self._done = source.with_suffix(".done")
        self._done.touch()
        source.write_bytes(random.Random(size_bytes).randbytes(size_bytes))
        line = ["sh", "-c", COPY, "sh", source, directory / source.name]
        self.process = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def progress(self):
        assert self.process.poll() is None, self.process.stdout.read()
        return self._done.stat().st_size

    def stop(self):
        self._source.with_suffix(".stop").touch()
        output, _ = self.process.communicate()
        assert (self.process.returncode, output) == (0, b"")

    def check(self, directory):
        subprocess.run(["cmp", self._source, directory / self._source.name], check=True)


class BusyPrograms:
    """The programs in ``directory`` of a mount. ``local``: a directory outside the mount."""

    def __init__(self, directory, local, stack):
        directory.mkdir()
        self._directory = directory
        self._records = Log(directory), Database(directory)
        self._writer = stack.enter_context(writing(directory, 1, *self._records))
        self._copiers = []
        for size_bytes in LARGE_BYTES:
            self._copiers.append(Copier(local / f"large-{size_bytes}", size_bytes, directory))
            stack.callback(self._copiers[-1].process.kill)
        self._small = SyncedFiles()
        self._small.start(directory)
        stack.callback(self._small.cancel)

    def _progress(self):
        self._writer.assert_running()
        assert (self._small.errors, self._small.wrong) == ([], [])
        copies = (copier.progress() for copier in self._copiers)
        return [(self._directory / Log.NAME).stat().st_size, len(self._small.synced), *copies]

    def advance(self):
        """Return when each program has completed more work. None may have failed."""
        before = self._progress()
        wait_until(
            lambda: all(now > was for now, was in zip(self._progress(), before, strict=True))
        )

    def stop(self):
        """End the programs, which must all have run until now."""
        self.advance()
        for copier in self._copiers:
            copier.stop()
        self._small.stop()
        assert (self._small.errors, self._small.wrong) == ([], [])
        self._writer.assert_running()
        self._writer.wait_for_failure()

    def check(self, mount):
        """After ``stop``: a mount has all that the programs have synced."""
        directory = mount / self._directory.name
        for files in (*self._records, *self._copiers):
            files.check(directory)
        assert self._small.lost(directory) == []


@contextmanager
def busy(mount, local):
    """Run the programs from before the block until after it."""
    with ExitStack() as stack:
        programs = BusyPrograms(mount / "busy", local, stack)
        programs.advance()
        yield programs
        programs.stop()
