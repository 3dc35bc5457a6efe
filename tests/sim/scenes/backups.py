"""Backs up the metadata of a simulated cluster, and restores it."""

from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.messages.recovery import ReadBackup, RecordBackup
from tidefs.fs.rpc.handshake import Identity
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.new_history import Founding
from tidefs.metaserver.storage import founding
from tidefs.tests.metaserver.storage.founding import Scratch
from tidefs.tests.sim.harness.compose import CLUSTER_ID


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
