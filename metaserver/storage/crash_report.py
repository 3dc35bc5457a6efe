"""Tells the next process that this one has crashed, so that it does not use the working copy.

LMDB reads through a memory map. A page that the disk cannot read raises SIGBUS (mmap(2)), and a
wrong page can cause SIGSEGV or an abort. ``faulthandler`` writes a report for these signals, and
none for SIGKILL.
"""

import faulthandler
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

from ...fs.errors import TideError
from ...fs.limits import KIB
from ...fs.ports.disk import Disk, File
from ...fs.process.identity import IDENTITY
from .trust import distrust
from .write_watch import WriteWatch

PATH = "crash"
_REPORT_MAX_BYTES = 16 * KIB

log = logging.getLogger(__name__)


@asynccontextmanager
async def reporting_crashes(disk: Disk, watch: WriteWatch) -> AsyncIterator[None]:
    """Report a crash during the block. That of the previous process is a loss for ``watch``."""
    file: File | None = None
    try:
        if disk.exists(IDENTITY):  # a directory that is not formatted must stay as it is
            if disk.exists(PATH):
                await _take_report(disk, watch)
            file = disk.open(PATH, create=True)
            faulthandler.enable(file.fileno())
    except TideError as error:
        log.warning("a crash of this process would not be recorded: %s", error)
    try:
        yield
    finally:
        if file is not None:
            faulthandler.disable()
            file.close()


async def _take_report(disk: Disk, watch: WriteWatch) -> None:
    try:
        with closing(disk.open(PATH)) as file:
            report = (await file.read(0, _REPORT_MAX_BYTES)).decode(errors="replace").strip("\0")
    except TideError as error:
        report = error.detail
    if report:
        log.warning("the previous process has crashed: %s", report)
        distrust(disk)
        watch.lose(f"the process has crashed ({report.splitlines()[0]})")
    disk.remove(PATH)
