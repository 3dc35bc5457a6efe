"""The names of the files that programs create beside a main file. Does no I/O."""

import re

SQLITE_SUFFIXES = (b"-wal", b"-shm", b"-journal")
"""See https://www.sqlite.org/tempfiles.html."""
_SUFFIXES = (*SQLITE_SUFFIXES, b".wal", b"-lock", b".lock", b".lck", b".tmp")
_COMPANION = re.compile(
    b"(.+)(?:%s)|\\.(.+)\\.sw[op]" % b"|".join(map(re.escape, _SUFFIXES)), re.DOTALL
)


def main_name(name: bytes) -> bytes | None:
    """The name of the file whose journal, lock file, temporary file or swap file has this name."""
    match = _COMPANION.fullmatch(name)
    main = None if match is None else match[1] or match[2]
    return None if main in (b".", b"..") else main
