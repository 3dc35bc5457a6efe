"""The disk fails a write-back of the working copy, and then returns old values."""

import pytest
import trio
from tidefs.deploy.admin.leader.group_view import MemberView
from tidefs.deploy.admin.reports.cluster_report import member_alerts
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta, raft
from tidefs.metaserver import rebuilds
from tidefs.metaserver.replication import copy_syncs
from tidefs.metaserver.storage.trust import MARKER_PATH
from tidefs.metaserver.storage.write_watch import WriteWatch
from tidefs.tests.sim.harness.working_copies import DATA, Kept, KeptStores

from .live import Metaserver, eventually, until

NAME = b"user.colour"


class Server(Metaserver):
    def __init__(self, directory, nursery):
        super().__init__(directory, nursery)
        self.kept = Kept()

    def stores(self):
        return KeptStores(self.disk, self.kept)

    def lose_last_commit(self):
        self.kept.store.commit()
        assert self.disk.fail_write_back(DATA)
        self.disk.evict()
        assert self.kept.store.read_again(self.disk.content(DATA))

    async def status(self):
        try:
            return await (await self.connect()).call(raft.GetMember())
        except TideError:
            return None

    async def has_rebuilt(self):
        status = await self.status()
        return status is not None and status.copy_failure and status.role == "leader"


@pytest.fixture
async def changed(tmp_path, nursery, monkeypatch):
    """A server and a client. The value `new` is acknowledged, and `old` is in the synced copy."""
    monkeypatch.setattr(rebuilds, "REBUILD_DELAY_MS", 2)
    monkeypatch.setattr(copy_syncs, "WORKING_COPY_QUIET_MS", 10**9)
    monkeypatch.setattr(copy_syncs, "WORKING_COPY_SYNC_MS", 10**9)
    server = await Server(tmp_path, nursery).start()
    client = await server.client()
    await client.change(meta.SetXattr(1, NAME, b"old", 0))
    server.kept.store.commit()
    await server.kept.store.sync()
    await client.change(meta.SetXattr(1, NAME, b"new", 0))
    return server, client


async def value_for(client):
    return (await client.call(meta.GetXattr(1, NAME))).value


async def test_an_old_value_is_not_served_and_the_member_rebuilds_itself(changed):
    server, client = changed
    server.lose_last_commit()
    with pytest.raises(TideError) as caught:
        await value_for(client)
    assert caught.value.code is Code.DISCONNECTED
    await eventually(server.has_rebuilt)
    await client.resume()
    assert await value_for(client) == b"new"


async def test_nothing_is_logged_that_an_old_value_may_have_caused(changed):
    server, client = changed
    server.lose_last_commit()
    with pytest.raises(TideError):
        await client.change(meta.SetXattr(1, NAME, b"derived", 0))
    await eventually(server.has_rebuilt)
    await client.resume()
    assert await value_for(client) == b"new"


async def test_the_next_process_does_not_use_an_unconfirmed_copy(changed):
    server, client = changed
    server.lose_last_commit()
    await server.stop()
    server.disk.kill()
    server.disk.evict()
    await server.start()
    await client.resume()
    assert await value_for(client) == b"new"


async def test_the_rebuild_is_repeated_until_the_disk_works(changed, caplog):
    server, client = changed
    server.disk.failing.add("hard_state")
    server.lose_last_commit()
    assert await server.status() is None
    await until(lambda: caplog.text.count("cannot be rebuilt yet") > rebuilds.FIRST_START_ATTEMPTS)
    server.disk.failing.clear()
    await eventually(server.has_rebuilt)
    await client.resume()
    assert await value_for(client) == b"new"


async def test_status_reports_the_failure(changed):
    class Target:
        name_of = str

    server, _ = changed
    assert not list(member_alerts(Target, MemberView(1, [], await server.status(), None)))
    server.lose_last_commit()
    await eventually(server.has_rebuilt)
    (alert,) = member_alerts(Target, MemberView(1, [], await server.status(), None))
    assert alert.name == "METADATA_DISK_FAILING"
    assert DATA in alert.cause


@pytest.mark.parametrize("is_busy", [False, True])
async def test_a_failure_that_only_a_sync_reports_is_found(tmp_path, nursery, monkeypatch, is_busy):
    """As on overlayfs."""
    monkeypatch.setattr(WriteWatch, "is_intact", lambda watch: watch.loss is None)
    monkeypatch.setattr(copy_syncs, "WORKING_COPY_QUIET_MS", 10)
    monkeypatch.setattr(copy_syncs, "WORKING_COPY_SYNC_MS", 50)
    server = await Server(tmp_path, nursery).start()
    client = await server.client()
    await until(lambda: server.disk.exists(MARKER_PATH))
    server.disk.failing.add(DATA)

    async def change():
        await client.change(meta.SetXattr(1, NAME, b"value", 0))
        while is_busy:
            await client.change(meta.SetXattr(1, NAME, b"value", 0))

    async with trio.open_nursery() as changes:
        changes.start_soon(until_refused, change)
        await eventually(server.has_rebuilt)


async def until_refused(work):
    try:
        await work()
    except TideError:
        return
