"""Logs the entries that upgrade the state, before a leader serves clients."""

import logging

import trio

from ...fs.errors import Code, TideError
from ...fs.log import WarningLimiter
from ...fs.process.quantities import format_size
from ..upgrade.opening import next_step, records_left
from .driver import Driver

RETRY_MS = 200
BYTES_PER_RECORD = 200
"""An upper estimate of the disk space for a converted record, in the state and its checkpoints."""

log = logging.getLogger(__name__)


async def upgrade(driver: Driver, term: int, lease_ms: int) -> None:
    """Return when the state is upgraded, or this member does not lead ``term`` any more.
    ``lease_ms``: the session lease that this member is configured with."""
    once = WarningLimiter(log)
    is_news = driver.is_upgrading and bool(driver.state.totals.cluster)  # not for a new cluster
    if is_news:
        log.info("upgrading the metadata, with %d records to convert", records_left(driver.state))
    while driver.is_upgrading and driver.term == term and driver.leads():
        try:
            if _missing_bytes(driver):
                raise TideError(Code.NO_SPACE, upgrade_progress(driver))
            await driver.perform(next_step(driver.state, lease_ms))
        except TideError as error:
            if error.code is not Code.NOT_LEADER:
                once.warn(error.code.name, "the upgrade of the metadata waits: %s", error)
            with trio.move_on_after(RETRY_MS / 1000):
                await driver.wait_not_leading(term)
    if is_news and not driver.is_upgrading:
        log.info("the metadata is upgraded: no earlier release can open it")


def upgrade_progress(driver: Driver) -> str:
    """Why a leader whose state is not upgraded yet answers no request."""
    if missing_bytes := _missing_bytes(driver):
        return (
            "the upgrade of the metadata is paused, because the disk of the leading metaserver is"
            f" too full: free {format_size(missing_bytes)} on it"
        )
    done = driver.state.totals.migrated
    percent = 100 * done // max(1, done + records_left(driver.state))
    return f"the metadata is being upgraded, {percent} % done: wait until it ends"


def _missing_bytes(driver: Driver) -> int:
    """An upgrade that converts nothing may use the reserve, so that files can be deleted."""
    needed_bytes = records_left(driver.state) * BYTES_PER_RECORD
    if driver.space is None or not needed_bytes:
        return 0
    return max(0, needed_bytes - driver.space.space().spare_bytes)
