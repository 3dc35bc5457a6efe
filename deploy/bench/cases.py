"""The cases of the benchmark, with their rows in the order of the table."""

from collections.abc import Callable
from typing import NamedTuple

from . import of_data, of_names, of_processes, of_tree
from .trial import Trial


class Case(NamedTuple):
    """``rows``: the unit of each row. ``untimed``: an estimate of the time for preparation,
    verification and removal, in multiples of the limit of a row."""

    run: Callable[[Trial], None]
    rows: dict[str, str]
    untimed: int

    @property
    def weight(self) -> int:
        """The duration of the case, in multiples of the limit of a row."""
        return len(self.rows) + self.untimed


def _rows(unit: str, names: str) -> dict[str, str]:
    return dict.fromkeys(names.split(), unit)


_TREE_ROWS = (
    "untar tree_read_first tree_read_again git_commit git_status_first git_status_again tree_rm"
)

CASES = {
    "files": Case(
        of_names.empty_files,
        _rows("files/s", "create_empty stat_first stat_again rename unlink_empty"),
        1,
    ),
    "small": Case(
        of_names.small_files, _rows("files/s", "create_4k read_4k_first read_4k_again unlink_4k"), 1
    ),
    "directories": Case(of_names.directories, _rows("ops/s", "mkdir rmdir"), 1),
    "listing": Case(of_names.listing, _rows("entries/s", "ls_l_first ls_l_again"), 2),
    "tree": Case(of_tree.source_tree, _rows("files/s", _TREE_ROWS), 3),
    "stream": Case(
        of_data.stream,
        _rows("MiB/s", "seq_write seq_read_first seq_read_again")
        | _rows("ops/s", "rand_read_4k rand_write_4k"),
        1,
    ),
    "durable": Case(of_data.durable, _rows("ops/s", "fsync_4k"), 0),
    "append": Case(of_data.appending, _rows("records/s", "append_1k"), 0),
    "mixed": Case(of_processes.several_at_once, _rows("cycles/s", "mixed"), 1),
}
