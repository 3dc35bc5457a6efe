"""One line of progress on standard error, which a terminal rewrites.

tqdm lays the line out. Its bar objects are not used: they start a thread and a multiprocessing
lock, and show nothing on a terminal that reports no size.
"""

import os
import sys
from typing import TYPE_CHECKING

import click

from ...fs.imports import on_demand
from .console import ERASE_LINE

if TYPE_CHECKING:
    import tqdm.utils
else:
    tqdm = on_demand("tqdm")

COLUMNS = 80
WITH_TOTAL = "{percentage:3.0f}%, {remaining} left, {desc}"
"""It has no bar, which would leave no room for a file name in 80 columns."""


class ProgressLine:
    """Prints only when it is called. A short command imports tqdm in the first ``show``."""

    def __init__(self) -> None:
        self.is_terminal = sys.stderr is not None and sys.stderr.isatty()

    def show(self, text: str, done: int = 0, total: int = 0, per_s: int = 0) -> None:
        """Replace the line, cut to the terminal's width. A ``total`` adds the percentage and the
        time that remains at the rate ``per_s``."""
        layout = WITH_TOTAL if total else "{desc}"
        line = tqdm.tqdm.format_meter(
            min(done, total), total, elapsed=0, prefix=text, rate=per_s, bar_format=layout
        )
        # Up to 4.68 at least, format_meter cuts only a line that has a bar.
        self.write(tqdm.utils.disp_trim(line, _columns() - 1))

    def write(self, text: str) -> None:
        """Erase the line, and print ``text`` as it is."""
        try:
            click.echo(ERASE_LINE + text if self.is_terminal else text, err=True, nl=False)
        except OSError:  # the terminal is gone, and the command must still clean up
            self.is_terminal = False


def _columns() -> int:
    try:
        return os.get_terminal_size(sys.stderr.fileno()).columns or COLUMNS
    except OSError:
        return COLUMNS
