"""A process that holds a file open for a campaign: ``python worker.py FILE``."""

import fcntl
import os
import sys


def holder(path: str) -> None:
    """Execute one command per input line; reply with ``ok``, a value or an error message."""
    descriptor = os.open(path, os.O_RDWR)
    for line in sys.stdin:
        word, *arguments = line.split()
        try:
            answer = _obey(descriptor, word, arguments)
        except OSError as error:
            answer = os.strerror(error.errno or 0)
        sys.stdout.write(f"{answer}\n")
        sys.stdout.flush()


def _obey(descriptor: int, word: str, arguments: list[str]) -> str:
    if word == "flock":
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    elif word == "unlock":
        fcntl.flock(descriptor, fcntl.LOCK_UN)
    elif word == "write":
        text, length = arguments
        os.pwrite(descriptor, text.encode() * int(length), 0)
    elif word == "sync":
        os.fsync(descriptor)
    elif word == "read":
        return repr(os.pread(descriptor, int(arguments[0]), 0))
    elif word == "token":
        return os.getxattr(descriptor, "user.tidefs.fence").decode()
    else:
        raise ValueError(word)
    return "ok"


if __name__ == "__main__":
    holder(sys.argv[1])
