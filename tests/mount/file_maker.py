"""Creates files in a child process, until the test kills it."""

import os


def make_more(directory):
    """Create files until killed; print a line after file 200."""
    for number in range(50, 100_000):
        temporary = directory / "temporary"
        size = 40_000 if number % 10 == 5 else 100
        temporary.write_bytes(b"%07d," % number * (size // 8))
        os.rename(temporary, directory / f"file{number}")
        if number == 200:
            os.write(1, b"200\n")
