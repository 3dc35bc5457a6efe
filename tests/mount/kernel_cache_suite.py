"""Tests of the coherence of the kernel's caches. They run with the features of this kernel
(``test_kernel_leases.py``) and with those of older ones (``test_older_kernels.py``)."""

import os
import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest


@pytest.fixture
def mounts(standing):
    """A new directory on two mounts."""
    return standing.pair("--mode", "strict")


def test_changes_by_another_mount_are_seen_at_once(mounts):
    for turn in range(60):
        here, there = mounts if turn % 2 else reversed(mounts)
        directory, other = here / "folder", there / "folder"
        directory.mkdir()
        (directory / "file").touch(0o600)
        for _ in range(2):  # the second time from the kernel's cache
            assert (other / "file").stat().st_mode & 0o777 == 0o600
        (directory / "file").chmod(0o640)
        assert (other / "file").stat().st_mode & 0o777 == 0o640
        (directory / "new").touch(0o604)
        (directory / "new").rename(directory / "file")
        assert (other / "file").stat().st_mode & 0o777 == 0o604
        assert not (other / "new").exists()
        directory.rename(here / "moved")
        assert not (other / "file").exists()
        assert (there / "moved" / "file").exists()
        (here / "moved" / "file").unlink()
        assert not (there / "moved" / "file").exists()
        (here / "moved").rmdir()
        assert not (there / "moved").exists()


def in_threads(acts):
    """Run the callables in parallel threads; return the exceptions that they raised."""
    failures = []

    def noting(act):
        try:
            act()
        except BaseException as error:
            failures.append(error)

    threads = [threading.Thread(target=noting, args=[act]) for act in acts]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return failures


def test_stale_listings_are_not_shown(mounts):
    """This also holds for a directory that is already open, and when the mtime is unchanged."""
    (mounts[0] / "folder").mkdir()
    (mounts[0] / "folder" / "0").touch()
    readers = [os.open(mount / "folder", os.O_RDONLY) for mount in mounts]
    for turn in range(1, 60):
        directory = mounts[turn % 2] / "folder"
        before = directory.stat()
        (directory / f"{turn - 1}").rename(directory / f"{turn}")
        os.utime(directory, ns=(before.st_atime_ns, before.st_mtime_ns))
        for _ in range(2):  # the second time from the kernel's cache
            for reader, mount in zip(readers, mounts, strict=True):
                assert os.listdir(reader) == [f"{turn}"]
                assert os.listdir(mount / "folder") == [f"{turn}"]
    for reader in readers:
        os.close(reader)


def test_remote_writes_to_a_new_file_are_read_at_once(mounts):
    one, other = mounts
    for number in range(20):
        path, elsewhere = one / f"{number}", other / f"{number}"
        with path.open("xb"), path.open("rb", buffering=0) as reader:
            assert reader.read() == b""
            elsewhere.write_bytes(b"filled")
            assert os.pread(reader.fileno(), 100, 0) == b"filled"


def test_appends_by_several_mounts_are_read_at_once(mounts):
    paths = [mount / "log" for mount in mounts]
    paths[0].touch()
    logs = [path.open("ab", buffering=0) for path in paths]
    readers = [path.open("rb", buffering=0) for path in paths]
    expected = b""
    for number in range(200):
        line = b"%d" % number * (number % 7 * 100)
        logs[number % 3 % 2].write(line)
        expected += line
        if number % 5 == 0:
            for reader in readers:
                assert os.pread(reader.fileno(), 10**6, 0) == expected
    for file in (*logs, *readers):
        file.close()


def test_stale_data_is_not_read(mounts, wait_until):
    """This also holds for a file that is already open, and when the mtime is unchanged.

    splice(2) may return stale pages until the kernel has dropped them (docs/spec/modes.md).
    """
    (mounts[0] / "file").write_bytes(bytes(50_000))
    readers = [os.open(mount / "file", os.O_RDONLY) for mount in mounts]
    pipe = os.pipe()

    def spliced(reader):
        return os.read(pipe[0], os.splice(reader, pipe[1], 4_096, offset_src=8_192))

    for turn in range(1, 60):
        path = mounts[turn % 2] / "file"
        before = path.stat()
        content = turn.to_bytes(4, "big") * 12_500
        with open(path, "r+b", buffering=0) as file:
            file.write(content)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        for reader, mount in zip(readers, mounts, strict=True):
            wait_until(lambda reader=reader, content=content: spliced(reader) == content[:4_096])
            assert os.pread(reader, 100_000, 0) == content
            assert (mount / "file").read_bytes() == content
    for descriptor in (*readers, *pipe):
        os.close(descriptor)


class Register:
    """A file whose mtime is a counter that only grows, for every reader on every mount.

    The register is linearizable: no reader sees less than a value that was set or read earlier.
    ``pace`` is the number of reads between increments, which lets the kernels start caching.
    """

    def __init__(self, name: str, pace: int) -> None:
        self.name = name
        self.value = 0
        self.seen = 0
        self.pace = pace
        self.looks = 0
        self.lock = threading.Lock()

    def grow(self, mount: Path) -> None:
        """Increment the value by utime(2), or by replacing the file or its directory."""
        with self.lock:
            if self.looks < self.pace:
                return
            directory, new = mount / self.name, mount / f"{self.name}.new"
            value = self.value + 1
            if value % 3 == 0:
                os.utime(directory / "file", ns=(value, value))
            elif value % 3 == 1:
                self.make(new, value)
                new.rename(directory / "file")
            else:
                old = mount / f"{self.name}.old"
                new.mkdir()
                self.make(new / "file", value)
                directory.rename(old)
                new.rename(directory)
                (old / "file").unlink()
                old.rmdir()
            self.value, self.looks = value, 0

    def make(self, path: Path, value: int = 0) -> None:
        path.touch()
        os.utime(path, ns=(value, value))

    def look(self, mount: Path) -> None:
        least = max(self.seen, self.value)
        self.looks += 1
        with suppress(FileNotFoundError):  # while the directory is being replaced
            found = (mount / self.name / "file").stat().st_mtime_ns
            assert found >= least, f"{self.name} through {mount} is {found} after {least}"
            self.seen = max(self.seen, found)


SECONDS = 6
TIMEOUT_S = 60
"""The extra time allowed for every register to be incremented once."""


def test_attribute_reads_are_linearizable(mounts):
    registers = [Register(f"folder{pace}", pace) for pace in (0, 100, 200)]
    for register in registers:
        (mounts[0] / register.name).mkdir()
        register.make(mounts[0] / register.name / "file")
    until = time.monotonic() + SECONDS

    def repeat(act, mount):
        while time.monotonic() < until or (
            time.monotonic() < until + TIMEOUT_S and not all(one.value for one in registers)
        ):
            for register in registers:
                act(register, mount)

    who = (Register.grow, *(Register.look,) * 3)
    acts = [partial(repeat, act, mount) for mount in mounts for act in who]
    assert not in_threads(acts)
    assert all(register.value for register in registers)
