"""The catalog of all tables that operations use, in one key-value store."""

import msgspec

from ....fs.codec import pack, unpack_stored
from .. import keys
from ..earlier.stored_forms import earlier_totals
from ..earlier.trash_bins import Bins
from ..history import History
from ..kv import KeyValue
from ..locks.table import Locks
from ..records import Totals
from ..versions import check_version
from .accesses import Accesses, KeyRecords
from .aliases import Aliases
from .back_references import BackReferences
from .chunk_map import ChunkMap
from .chunk_retention import ChunkRetention
from .chunk_writers import ChunkWriters
from .chunks import Chunks
from .dentries import Names
from .feeds import Feeds
from .inline_data import InlineData
from .inodes import Inodes
from .quotas import Quotas
from .recovery import BackupPins, NamedTerms, Recoveries
from .referrals import MoveRecords, VolumeStates
from .roles import VolumeRoles
from .servers import Servers
from .sessions import Sessions
from .tails import TailTable
from .trash import Trash
from .trash_tree import TrashTree
from .usage_counting import OwnerUsage, TreeSizes, UsageCounting
from .volumes import Volumes
from .write_back_logs import WriteBackLogs
from .xattrs import Xattrs

_VERSION_AT = Totals.__struct_fields__.index("_version")
_RULES_AT = Totals.__struct_fields__.index("rules")


class Tables:
    """The tables. Memory holds only the totals, and data derived from the records."""

    def __init__(self, kv: KeyValue) -> None:
        packed = kv.get(keys.TOTALS)
        self.kv = kv
        self.totals = _totals_in(packed)
        self.volumes = Volumes(kv, self.totals)
        self.volume_states = VolumeStates(kv)
        self.volume_roles = VolumeRoles(kv)
        self.moves = MoveRecords(kv)
        self.history = history = History(kv, self.totals)
        self.back_references = BackReferences(history)
        self.sizes = TreeSizes(kv, self.back_references)
        self.owners = OwnerUsage(kv)
        self.quotas = Quotas(kv, self.volumes, self.owners)
        self.usage = UsageCounting(kv, self.totals, self.back_references, self.sizes, self.owners)
        self.inodes = Inodes(history, self.totals, self.volumes, self.usage)
        self.names = Names(history, self.usage)
        self.xattrs = Xattrs(history)
        self.inline = InlineData(history, self.inodes)
        self.writers = ChunkWriters(kv, self.totals)
        self.tails = TailTable(kv)
        self.pins = BackupPins(kv)
        self.aliases = Aliases(kv)
        chunk_map = ChunkMap(history)
        self.retention = ChunkRetention(
            history, chunk_map, self.totals, self.writers, self.pins, self.aliases
        )
        self.chunks = Chunks(
            history,
            self.inodes,
            self.totals,
            self.writers,
            self.pins,
            self.aliases,
            chunk_map,
            self.retention,
        )
        tree = TrashTree(kv, self.totals, self.inodes, self.back_references, self.xattrs)
        bins = Bins(kv, self.inodes, self.names, self.xattrs)
        self.trash = Trash(kv, self.totals, self.volumes, self.inodes, tree, bins)
        self.sessions = Sessions(kv)
        self.terms = NamedTerms(kv, self.totals)
        self.servers = Servers(kv)
        self.accesses = Accesses(kv)
        self.recoveries = Recoveries(kv)
        self.key_records = KeyRecords(kv)
        self.feeds = Feeds(kv)
        self.locks = Locks(kv, self.totals)
        self.write_back_logs = WriteBackLogs(kv, self.totals, self.sessions)

    def put_totals(self) -> None:
        """Write the totals and the buffered counters, at the end of each entry."""
        self.sizes.counters.flush()
        self.owners.counters.flush()
        self.history.end_entry()
        totals = self.totals
        if totals.rules.all_totals_stored:
            fields = msgspec.structs.astuple(totals)[:_RULES_AT]
        else:
            fields = earlier_totals(totals)
        self.kv.put(keys.TOTALS, pack(fields))


def applied_index_in(packed: bytes | None) -> int:
    """The applied index in stored totals."""
    return _totals_in(packed).applied_index


def _totals_in(packed: bytes | None) -> Totals:
    if packed is None:
        return Totals()
    fields = unpack_stored(packed)
    check_version(fields[_VERSION_AT] if len(fields) > _VERSION_AT else 0)
    return Totals(*fields)
