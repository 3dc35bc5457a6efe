"""A program for crash tests: ``random_calls.py prepare``, or ``random_calls.py SEED``.

The calls depend only on the seed. Each step waits for one byte of input, or for its end, and is
followed by a newline on standard error.
"""

import fcntl
import mmap
import os
import random
import sys

STEPS = 16
PAGE = 4096
LARGE_BYTES = 1280 << 10
LONG_WRITE_BYTES = 1020 << 10
"""The longest atomic write. With one more, a mount begins to send the data in the background."""
NAMES = ("small", "large", "log", "new", "sub/new")


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def prepare():
    os.mkdir("sub")
    for name, size in ("small", 2 * PAGE), ("large", LARGE_BYTES), ("log", 10):
        with open(name, "wb") as file:
            file.write(b"." * size)
        sync(name)
    sync(".")


class Program:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.letter = b""
        self.descriptors = []
        self.mappings = {}

    def step(self, number):
        self.letter = bytes([ord("a") + number])
        on_names = self.open, self.open, self.rename, self.other_name, self.append, self.sync
        on_open = self.write, self.write, self.write, self.use
        self.rng.choice(on_names + on_open * 2 if self.descriptors else on_names)()
        if self.rng.random() < 0.25:
            os.write(1, self.letter + b"\n")

    def existing(self):
        return self.rng.choice([name for name in NAMES if os.path.exists(name)])

    def open(self):
        flags = os.O_RDWR | os.O_CREAT | self.rng.choice([0, 0, os.O_TRUNC * (not self.mappings)])
        self.descriptors.append(os.open(self.rng.choice(NAMES), flags, 0o644))

    def rename(self):
        os.rename(self.existing(), self.rng.choice(NAMES))

    def other_name(self):
        name, new = self.existing(), self.letter.decode()
        match self.rng.randrange(5):
            case 0:
                os.link(name, new)
            case 1:
                os.symlink(name, new)
            case 2:
                os.mkdir(new)
            case 3:
                os.chmod(name, 0o600)
            case 4 if sum(map(os.path.exists, NAMES)) > 1:
                os.unlink(name)

    def append(self):
        descriptor = os.open(self.existing(), os.O_WRONLY | os.O_APPEND)
        os.write(descriptor, self.letter * self.rng.choice([10, 20_000]))
        os.close(descriptor)

    def sync(self):
        sync(self.rng.choice([".", "sub", self.existing()]))

    def write(self):
        descriptor = self.rng.choice(self.descriptors)
        size = os.fstat(descriptor).st_size
        length = self.rng.choice([10, 10, 20_000, LONG_WRITE_BYTES])
        os.pwrite(descriptor, self.letter * length, self.rng.choice([0, min(size, PAGE), size]))

    def use(self):
        descriptor = self.rng.choice(self.descriptors)
        match self.rng.randrange(8):
            case 0:
                os.fsync(descriptor)
            case 1:
                os.fdatasync(descriptor)
            case 2 if not self.mappings:
                os.ftruncate(descriptor, self.rng.choice([0, 100, 30_000]))
            case 3:
                fcntl.flock(descriptor, fcntl.LOCK_EX)
                fcntl.flock(descriptor, fcntl.LOCK_UN)
            case 4 | 5 if os.fstat(descriptor).st_size >= 2 * PAGE:
                self.store(descriptor)
            case _:
                if descriptor in self.mappings:
                    self.mappings.pop(descriptor).close()
                os.close(descriptor)
                self.descriptors.remove(descriptor)

    def store(self, descriptor):
        if descriptor not in self.mappings:
            self.mappings[descriptor] = mmap.mmap(descriptor, 2 * PAGE)
        self.mappings[descriptor][self.rng.choice([20, PAGE + 20])] = self.letter[0]
        if self.rng.random() < 0.3:
            self.mappings[descriptor].flush()


def main(seed):
    program = Program(seed)
    for number in range(STEPS):
        os.read(0, 1)
        program.step(number)
        os.write(2, b"\n")


if __name__ == "__main__":
    if sys.argv[1] == "prepare":
        prepare()
    else:
        main(sys.argv[1])
