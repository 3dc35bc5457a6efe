"""Recognises a close(2) by a child that inherited (fork(2)) a file that its parent still has open.

The kernel writes the pages of a mapping without identifying the process. In a mode where a close
publishes the writes of the closing process, those pages are attributed to the process that opened
the file. An exiting child therefore publishes no unfinished data.
"""

from collections.abc import Callable
from pathlib import Path


def inherits(opener: Callable[[int], int]) -> Callable[[int, int], bool]:
    """Build a predicate for whether a thread has only inherited a handle. ``opener`` returns the
    thread that opened a handle through which mappings can be written, and 0 for other handles."""
    return lambda handle, thread: _is_other_process(thread, opener(handle))


def _is_other_process(thread: int, opener: int) -> bool:
    """Whether ``opener`` is still running and ``thread`` belongs to another process. Id 0 is a
    thread that has no id on this machine and cannot be inspected."""
    if thread == opener or not (thread and opener):
        return False
    return Path(f"/proc/{opener}").exists() and not Path(f"/proc/{thread}/task/{opener}").exists()
