"""What a later release has upgraded is refused, with the remedy."""

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.releases import THIS_RELEASE
from tidefs.metaserver.state.entries import LogEntry, Upgrade
from tidefs.metaserver.state.records import CLUSTER_VERSION
from tidefs.metaserver.storage.recovery import recover
from tidefs.metaserver.storage.store_lmdb import LmdbStores
from tidefs.metaserver.upgrade.opening import open_state

from ..conftest import Cluster
from ..drivers import SEGMENT_BYTES
from ..live import CLUSTER, TIMEOUT_S
from .old_group import OldGroup

LATER = CLUSTER_VERSION + 1
REFUSAL = (
    f"at cluster version {LATER}, and TideFS {THIS_RELEASE} knows none above {CLUSTER_VERSION}:"
    " install the later release again, or restore a copy"
)


def refused():
    return pytest.raises(TideError, match=REFUSAL, check=lambda e: e.code is Code.WRONG_PROTOCOL)


def mark_as_later(state):
    state.totals.version = LATER
    state.tables.put_totals()


def test_a_state_is_not_opened():
    mark_as_later(state := Cluster().state)
    with refused():
        open_state(state.tables.kv)


async def test_a_member_does_not_start_and_keeps_its_working_copy(tmp_path):
    async def start():
        disk = RealDisk(str(tmp_path))
        stores = LmdbStores(disk, str(tmp_path), CLUSTER)
        return await recover(disk, stores, CLUSTER, segment_bytes=SEGMENT_BYTES)

    recovered = await start()
    mark_as_later(recovered.state)
    recovered.store.commit()
    await recovered.store.sync()
    recovered.store.close()
    recovered.oplog.close()
    for _ in range(2):
        with refused():
            await start()


@pytest.mark.parametrize("version", [2, CLUSTER_VERSION])
async def test_a_member_ends_at_the_entry(tmp_path, monkeypatch, version):
    old = Cluster(version, CLUSTER)
    later = LogEntry(old.index + 1, 1, old.now, 0, 0, 0, Upgrade.METHOD, [LATER], b"")

    async def run():
        async with trio.open_nursery() as nursery:
            group = OldGroup(tmp_path, nursery, 1, monkeypatch)
            await group.store([*old.log, later])
            await group.start()

    with pytest.RaisesGroup(refused(), flatten_subgroups=True), trio.fail_after(TIMEOUT_S):
        await run()
