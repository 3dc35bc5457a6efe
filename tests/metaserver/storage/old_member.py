"""A member with a checkpoint and a long log, on which a test installs a newer checkpoint."""

from functools import cache

from tidefs.fs.codec import decode, pack
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.meta import MakeDirectory
from tidefs.metaserver.raft.contract import HardState, Record
from tidefs.metaserver.state.entries import FormatCluster, LogEntry
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.checkpoint import Checkpoints
from tidefs.metaserver.storage.data_directory import configuration_of
from tidefs.metaserver.storage.hard_state import HardStateFile
from tidefs.metaserver.storage.log import Log
from tidefs.metaserver.storage.store_memory import MemoryStore

from ..drivers import SEGMENT_BYTES
from ..stepped_disk import SteppedDisk

OLD_APPLIED, OLD_LAST = 50, 300
"""The member's applied index and last log index."""
FOUNDERS = configuration_of([ServerAddress(server, "", []) for server in (1, 2, 3)])


@cache
def entries(last: int, forked_from: int) -> list[Record]:
    """Records of term 1, and from ``forked_from`` on of term 2, with different contents."""
    records = []
    for index in range(1, last + 1):
        term = 1 if index < forked_from else 2
        request = (
            FormatCluster("cluster", 1, 0o755, 0, 0)
            if index == 1
            else MakeDirectory(1, f"t{term}-{index}".encode(), 0o755, 0, 0)
        )
        fields = [getattr(request, name) for name in request.__struct_fields__]
        entry = LogEntry(index, term, index, 0, 0, 0, request.METHOD, fields, b"x" * 300)
        records.append(Record(term, index, pack(entry)))
    return records


def state_at(records: list[Record], last: int) -> State:
    state = State(MemoryKeyValue())
    for record in records[:last]:
        state.apply(decode(LogEntry, record.body))
    return state


async def make_member(disk: SteppedDisk) -> None:
    """Create a member with a checkpoint and a long log after it, all of term 1."""
    records = entries(OLD_LAST, OLD_LAST + 1)
    log = await Log.open(disk, "cluster", segment_bytes=SEGMENT_BYTES)
    await log.append(records)
    log.close()
    store = MemoryStore(disk, state_at(records, OLD_APPLIED).tables.kv)
    await Checkpoints(disk, "cluster").make(store, OLD_APPLIED, 1)
    hard_state = await HardStateFile.open(disk)
    await hard_state.store(HardState(2, 2))
    hard_state.close()
