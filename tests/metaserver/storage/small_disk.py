"""A small tmpfs that a test can fill."""

import subprocess
from contextlib import contextmanager

from tidefs.tests.capabilities import require


@contextmanager
def small_disk(directory, size: str):
    """Mount a small tmpfs for the duration of the block."""
    require("mounts")
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", directory], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", str(directory)], check=True)
