"""A writer that fills a range with one byte value at a time, and a reader that counts mixtures."""

import os
import subprocess
import sys
from contextlib import contextmanager

OFFSET, LENGTH = 1_000, 300_000
WRITER = f"""
import itertools, os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT, 0o666)
for number in itertools.count():
    os.pwrite(file, bytes([number % 256]) * {LENGTH}, {OFFSET})
    if not number:
        print(flush=True)
"""


@contextmanager
def writer(path):
    """Write without a pause."""
    with subprocess.Popen([sys.executable, "-c", WRITER, path], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            yield
            assert process.poll() is None
        finally:
            process.kill()


def count_mixed(path, wanted):
    """Read until ``wanted`` reads have returned new data. Return how many of all were mixed."""
    mixed, before = 0, b""
    with open(path, "r+b", 0) as file:
        while wanted:
            data = os.pread(file.fileno(), LENGTH, OFFSET)
            mixed += data != data[:1] * LENGTH
            wanted, before = wanted - (data != before), data
    return mixed
