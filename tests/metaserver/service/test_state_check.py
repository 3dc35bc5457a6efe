"""A member checks its state in the background, for one command at a time."""

import threading
from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.check import CheckState
from tidefs.fs.messages.meta import MakeDirectory
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.service import state_check
from tidefs.metaserver.service.state_check import StateChecks
from tidefs.metaserver.state.check.finding import Finding
from tidefs.metaserver.state.entries import CorrectCounts, FormatCluster
from tidefs.metaserver.storage.store_lmdb import LmdbStores
from tidefs.metaserver.upgrade.opening import next_step

from ..drivers import FakeClock, start_one
from ..gated_disk import GatedDisk
from ..live import eventually, until


@asynccontextmanager
async def checked(directory):
    """Yield a leading driver and its ``StateChecks``."""
    stores = LmdbStores(RealDisk(str(directory)), str(directory), "cluster")
    driver = await start_one(GatedDisk(), FakeClock(), stores=stores)
    checks = StateChecks(driver)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(driver.run)
        nursery.start_soon(checks.run)
        await driver.wait_leading()
        await driver.perform(next_step(driver.state))
        await driver.perform(FormatCluster("cluster", 3, 0o755, 0, 0))
        yield driver, checks
        nursery.cancel_scope.cancel()
    driver.close()


async def result(checks, run):
    """Poll as a command does. Return the last reply and all findings."""
    found, is_over = [], False
    while not is_over:
        reply = await checks.answer(CheckState(run, len(found)))
        found += reply.findings
        is_over = reply.is_over
    return reply, found


async def test_check_sees_a_consistent_state(tmp_path):
    async with checked(tmp_path) as (driver, checks):
        reply, found = await result(checks, 1)
        assert (found, reply.is_complete) == ([], True)
        assert reply.rows > 0
        await driver.perform(MakeDirectory(1, b"d", 0o755, 0, 0))
        driver.state.totals.inodes += 1
        await driver.perform(MakeDirectory(1, b"e", 0o755, 0, 0))
        _, found = await result(checks, 2)
        assert [(one.thing, one.repairable) for one in found] == [("counters", True)]
        (repair,) = checks.repairs(2)
        assert isinstance(repair, CorrectCounts)
        assert repair.inodes == -1
        with pytest.raises(TideError) as caught:
            checks.repairs(2)
        assert caught.value.code is Code.INVALID, "twice would be wrong again"


async def test_member_keeps_working_during_a_check(tmp_path, monkeypatch):
    """This also holds when the command stops polling for the result."""
    monkeypatch.setattr(state_check, "REPLY_WITHIN_S", 0.05)
    monkeypatch.setattr(state_check, "ABANDONED_S", 0.5)
    begun = threading.Event()

    def for_ever(tables):
        yield Finding("the first", "it is slow")
        begun.set()
        while True:
            sum(1 for _ in tables.kv.scan(b""))

    monkeypatch.setattr(state_check, "findings", for_ever)
    async with checked(tmp_path) as (driver, checks):
        reply = await checks.answer(CheckState(1, 0))
        await until(begun.is_set)
        assert not reply.is_over
        await driver.perform(MakeDirectory(1, b"d", 0o755, 0, 0))
        with pytest.raises(TideError) as caught:
            await checks.answer(CheckState(2, 0))
        assert caught.value.code is Code.BUSY
        monkeypatch.undo()

        async def is_free():
            try:
                return (await checks.answer(CheckState(2, 0))).is_over
            except TideError:
                return False

        await eventually(is_free)
