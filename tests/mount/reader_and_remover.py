"""Reads cached files and removes others while the client is replaced, and another mount recalls.

Arguments: a directory, the same directory on another mount, and the command for a takeover.
"""

import mmap
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

FILES = 60


def content(number, version=0):
    return bytes([1 + number + version]) * (1 + 333 * number)


def read_all(directory, version=0):
    for path in directory.iterdir():
        assert path.read_bytes() == content(int(path.name), version), path


def read_until(ended, directory):
    while not ended.is_set():
        read_all(directory)


def remove_until(ended, here, there):
    while not ended.is_set():
        for number in range(FILES):
            (here / str(number)).touch()
        for number in range(FILES):
            (here / str(number)).unlink()
            assert not (here / str(number)).exists()
            assert number % 20 or not (there / str(number)).exists()


def check_pages(path):
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
        assert pages[:] == content(int(path.name))


def main(here, there, take_over):
    for name in ("read", "changed", "removed"):
        (there / name).mkdir()
    for number in range(FILES):
        for name in ("read", "changed"):
            (there / name / str(number)).write_bytes(content(number))
    for path in (here / "read").iterdir():
        check_pages(path)
    ended = threading.Event()
    with ThreadPoolExecutor() as threads:
        busy = [
            threads.submit(read_until, ended, here / "read"),
            threads.submit(remove_until, ended, here / "removed", there / "removed"),
        ]
        try:
            for version in range(2):
                read_all(here / "changed", version)
                with (here / "changed/59").open("rb", buffering=0) as held:
                    subprocess.run(take_over, check=True, capture_output=True)
                    (there / "changed/59").unlink()
                    os.posix_fadvise(held.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                    assert held.read() == content(59, version)
                for number in range(FILES):
                    (there / "changed" / str(number)).write_bytes(content(number, version + 1))
                read_all(here / "changed", version + 1)
        finally:
            ended.set()
        for work in busy:
            work.result()


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
