"""Recognises a close(2) by a child that inherited (fork(2)) a file that its parent still has open.

The kernel writes the pages of a mapping without identifying the process. In a mode where a close
publishes the writes of the closing process, those pages are attributed to the process that opened
the file. An exiting child therefore publishes no unfinished data.
"""

from pathlib import Path

from .callers import directory_of


def has_inherited(thread: int, opener: int) -> bool:
    """Whether the thread that opened a file, ``opener``, is still running, and ``thread`` belongs
    to another process. Id 0 is a thread that is unknown or has no id on this machine."""
    if thread == opener or not (thread and opener):
        return False
    is_running = Path(directory_of(opener)).exists()
    return is_running and not Path(f"{directory_of(thread)}/task/{opener}").exists()
