"""The cases of the benchmark, with their rows in the order of the table."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from . import of_data, of_databases, of_names, of_processes, of_tree
from .sizes import Sizes
from .trial import Trial

REMOVAL = 4
"""The time for removing the files of a case, in multiples of the limit of a row."""
NAMES_MIN = 8


class Case(NamedTuple):
    """``rows``: the unit of each row. ``size``: for a case with many files, the field of Sizes that
    counts them. ``names_each``: the names that the case creates for each of these files."""

    run: Callable[[Trial], None]
    rows: dict[str, str]
    size: str | None = None
    names_each: int = 1

    @property
    def weight(self) -> int:
        """The duration of the case, in multiples of the limit of a row."""
        return len(self.rows) + (REMOVAL if self.size else 0)

    def fitted(self, sizes: Sizes, names_per_limit: float) -> Sizes:
        """Reduce the files of the case to a number that can be removed in time."""
        fitting = max(NAMES_MIN, REMOVAL * names_per_limit / self.names_each)
        if self.size is None or fitting >= getattr(sizes, self.size):
            return sizes
        return replace(sizes, **{self.size: int(fitting)})


def _rows(unit: str, names: str) -> dict[str, str]:
    return dict.fromkeys(names.split(), unit)


_TREE_ROWS = (
    "untar tree_read_first tree_read_again git_commit git_status_first git_status_again tree_rm"
)

CASES = {
    "files": Case(
        of_names.empty_files,
        _rows("files/s", "create_empty stat_first stat_again rename unlink_empty"),
        "files",
    ),
    "small": Case(
        of_names.small_files,
        _rows("files/s", "create_4k read_4k_first read_4k_again unlink_4k"),
        "small_files",
    ),
    "directories": Case(of_names.directories, _rows("ops/s", "mkdir rmdir"), "directories"),
    "listing": Case(of_names.listing, _rows("entries/s", "ls_l_first ls_l_again"), "listed"),
    "tree": Case(of_tree.source_tree, _rows("files/s", _TREE_ROWS), "tree_files", names_each=3),
    "stream": Case(
        of_data.stream,
        _rows("MiB/s", "seq_write seq_read_first seq_read_again")
        | _rows("ops/s", "rand_read_4k rand_write_4k"),
    ),
    "durable": Case(of_data.durable, _rows("ops/s", "fsync_4k")),
    "append": Case(of_data.appending, _rows("records/s", "append_1k")),
    "mixed": Case(
        of_processes.several_at_once, _rows("cycles/s", "mixed"), "cycles", names_each=Sizes.workers
    ),
    "medium": Case(
        of_names.medium_files,
        _rows("files/s", "create_100k fsync_100k read_100k_first"),
        "medium_files",
        names_each=2,
    ),
    "databases": Case(
        of_databases.databases, _rows("commits/s", "sqlite_wal sqlite_delete overwrite_8k")
    ),
}
