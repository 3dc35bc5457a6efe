"""Runs `synced_writer.py`, and checks what a crash has left of its files."""

import os
import sqlite3
import subprocess
import sys
from collections import Counter
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import trio
from tidefs.deploy.admin.recovery.backups import reading
from tidefs.fs.codec import unpack
from tidefs.fs.limits import INLINE_MAX_BYTES
from tidefs.metaserver.state import keys
from tidefs.tests.mount.synced_writer import record

PROGRAM = Path(__file__).with_name("synced_writer.py")
SETTINGS = {"session_lease": "4s", "backup_pin": "0s"}
"""A pin would make the write after ``recovered_sizes`` copy its chunk."""


class Writer:
    """A running program. Its acknowledgements arrive through a pipe, so no crash loses them."""

    def __init__(self, process, run, files):
        self._process, self._run = process, run
        self._files = files
        self._acknowledged = Counter()

    def wait_for(self, count):
        """Wait until this many records of each file are acknowledged."""
        while any(self._acknowledged[file.NAME] < count for file in self._files):
            line = self._process.stdout.readline()
            assert line, self._process.stderr.read()
            self._acknowledged[line.strip()] += 1

    def let_run(self, duration_s):
        """Return after this time, or when the program fails."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(duration_s)

    def assert_running(self):
        assert self._process.poll() is None, self._process.stderr.read()

    def wait_for_failure(self):
        """After the death of the mount, tell each file what it must contain."""
        self.let_run(1)
        self._process.kill()  # SQLite retries a failed lock for 10 s
        self._acknowledged.update(self._process.stdout.read().split())
        for file in self._files:
            count = self._acknowledged[file.NAME]
            file.expect([record(self._run, one) for one in range(count)], record(self._run, count))


@contextmanager
def writing(mount, run, *files):
    """Run one writer for these instances of ``Log`` and ``Database``."""
    command = [sys.executable, PROGRAM, str(run), *(mount / file.NAME for file in files)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield Writer(process, run, files)
        finally:
            process.kill()


class Log:
    """``data``: what the file must contain."""

    NAME = "log"

    def __init__(self, mount):
        self.data = self._in_doubt = b""
        self.append(mount, b"too long for an inode".ljust(INLINE_MAX_BYTES) + b"\n")

    def append(self, mount, data):
        with (mount / self.NAME).open("ab", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())
        self.data += data

    def expect(self, acknowledged, in_doubt):
        """Any beginning of the record in doubt may exist. What the next check finds must stay."""
        self.data += b"".join(acknowledged)
        self._in_doubt = in_doubt

    def check(self, mount, *, has_journal=False):
        """``has_journal``: the journal is not sent yet, and may have the rest of that record."""
        found = (mount / self.NAME).read_bytes()
        arrived = max(0, len(found) - len(self.data))
        self.data += self._in_doubt[:arrived]
        self._in_doubt = self._in_doubt[arrived:] if has_journal else b""
        assert len(found) == len(self.data), f"{len(found)} bytes instead of {len(self.data)}"
        assert found == self.data, f"byte {first_difference(found, self.data)} differs"


class Database:
    """``rows``: what the table must contain."""

    NAME = "database"

    def __init__(self, mount):
        self.rows, self._in_doubt = [], []
        with closing(sqlite3.connect(mount / self.NAME)) as database:
            assert database.execute("pragma journal_mode = wal").fetchall() == [("wal",)]
            database.executescript(
                "create table records (data); create table total as select 0 as count"
            )

    def expect(self, acknowledged, in_doubt):
        """As for ``Log``, but the transaction in doubt exists completely or not at all."""
        self.rows += acknowledged
        self._in_doubt = [in_doubt]

    def check(self, mount):
        with closing(sqlite3.connect(mount / self.NAME, timeout=60)) as database:
            assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
            found = [row for (row,) in database.execute("select data from records order by rowid")]
            assert database.execute("select count from total").fetchall() == [(len(found),)]
        self.rows += self._in_doubt[: max(0, len(found) - len(self.rows))]
        self._in_doubt = []
        assert len(found) == len(self.rows), f"{len(found)} rows instead of {len(self.rows)}"
        assert found == self.rows, f"row {first_difference(found, self.rows)} differs"


def first_difference(found, expected):
    return next(at for at, one in enumerate(found) if one != expected[at])


def inode_and_size(path):
    status = path.stat()
    return status.st_ino, status.st_size


def recovered_sizes(cluster):
    """The inodes and sizes that the metaservers have learnt only when they closed a tail. They
    retain these for writers that return, so a metadata backup has them."""
    path = cluster.directory.with_name("metadata.backup")
    cluster.call("backup", "create", cluster.directory, path)

    async def read():
        with reading(path) as reader:
            await reader.header()
            return [pair async for pairs in reader.pieces() for pair in pairs]

    kept = (unpack(value) for key, value in trio.run(read) if key.startswith(keys.KEPT_TAIL))
    return {(inode, size) for inode, size, _ in kept}
