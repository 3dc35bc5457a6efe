"""The largest workload of each case. A time limit can end a row earlier."""

from dataclasses import dataclass, replace

from ....fs.limits import KIB


@dataclass(frozen=True)
class Sizes:
    """``space_mib``: the free space that the cases need; the stream shrinks to fit.
    ``tree_file_bytes``: the source tree omits larger files, which would dominate a short row."""

    files: int = 2000
    small_files: int = 1000
    medium_files: int = 200
    listed: int = 10_000
    directories: int = 1000
    tree_files: int = 1000
    tree_file_bytes: int = 64 * KIB
    stream_mib: int = 512
    random_ops: int = 4096
    fsyncs: int = 500
    commits: int = 200
    appends: int = 5000
    cycles: int = 300
    workers: int = 4
    space_mib: int = 64


STANDARD = Sizes()
LONG = replace(STANDARD, tree_files=5000, tree_file_bytes=2**40, space_mib=1024)
QUICK = Sizes(
    files=200,
    small_files=100,
    medium_files=20,
    listed=1000,
    directories=100,
    tree_files=40,
    stream_mib=32,
    random_ops=256,
    fsyncs=50,
    commits=20,
    appends=500,
    cycles=30,
    space_mib=8,
)
