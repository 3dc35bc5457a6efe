"""Reads the status line of a process or a thread (proc_pid_stat(5))."""

from pathlib import Path


def stat_fields(directory: str | Path) -> list[bytes]:
    """The fields that follow the name, from a directory such as /proc/PID; empty if they are not
    readable. The name is truncated to 15 bytes, possibly within a character, so it must not be
    decoded."""
    try:
        return Path(f"{directory}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []
