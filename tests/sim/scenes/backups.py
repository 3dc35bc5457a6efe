"""Backs up the metadata of a simulated cluster, and restores or recovers it."""

import trio
from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.messages.recovery import ReadBackup, RecordBackup
from tidefs.fs.rpc.handshake import Identity
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.new_history import Founding
from tidefs.metaserver.storage import founding
from tidefs.metaserver.storage.recovery import recover
from tidefs.metaserver.storage.store_memory import MemoryStores
from tidefs.tests.metaserver.storage.founding import Scratch
from tidefs.tests.sim.harness.compose import CLUSTER_ID

from .outage_scenes import LAPSE_S


async def back_up(user):
    call, pieces = user.vfs.core.meta.call, []
    while pairs := (await call(ReadBackup(1, len(pieces)))).pairs:
        pieces.append(pairs)
    await call(RecordBackup(1))
    return pieces


async def restore(cluster, pieces):
    """What `tidefs backup restore` does to the empty disk of the only metaserver."""

    async def read():
        for pairs in pieces:
            yield pairs

    [server] = cluster.metaservers
    server.lose_disk()
    disk, scratch = server.disk, Scratch(server.disk, MemoryKeyValue())
    await founding.clear_restoration(disk)
    state = await founding.load(scratch, read())
    cluster.watch.lose_entries_after(state.totals.applied_index)
    plan = Founding(server.place, (), cluster.watch.term, server.clock.wall_ns())
    await founding.found_group(disk, scratch, state, plan, lambda: None)
    identity = Identity(CLUSTER_ID, METASERVER, server.place.server)
    await founding.finish_restoration(disk, identity, server.place)
    server.lost = False
    server.start()
    return state


async def found_group_from_the_leader(stage):
    """What `tidefs cluster recover` does after the loss of both other members."""
    cluster, survivor = stage.cluster, stage.leader()
    former = cluster.places()
    for member in cluster.metaservers:
        member.stop(machine=True)
        member.retired = member is not survivor
    cluster.metaservers[:] = [survivor]
    await trio.sleep(LAPSE_S)  # the recovery ends all sessions
    disk, scratch = survivor.disk, Scratch(survivor.disk, MemoryKeyValue())
    found = await recover(disk, MemoryStores(disk), CLUSTER_ID)
    await founding.clear_scratch(disk)
    state = await founding.load_survivor(scratch, found)
    cluster.watch.lose_entries_after(state.totals.applied_index)
    plan = Founding(survivor.place, former, cluster.watch.term, survivor.clock.wall_ns())
    await founding.found_group(disk, scratch, state, plan, lambda: None)
    found.oplog.close()
    survivor.start()
