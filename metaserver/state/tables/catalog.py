"""The catalog of all tables that operations use, in one key-value store."""

import msgspec

from ....fs.codec import pack, unpack_stored
from ....fs.errors import Code, TideError
from .. import keys
from ..history import History
from ..kv import KeyValue
from ..locks.table import Locks
from ..records import Totals
from ..versions import BACK_REFERENCES, NEWEST
from .accesses import Accesses, KeyRecords
from .aliases import Aliases
from .back_references import BackReferences
from .chunks import Chunks, ChunkWriters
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
from .trash_bins import Bins
from .trash_tree import TrashTree
from .usage_counting import OwnerUsage, TreeSizes, UsageCounting
from .volumes import Volumes
from .write_back_logs import WriteBackLogs
from .xattrs import Xattrs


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
        self.chunks = Chunks(
            history, self.inodes, self.totals, self.writers, self.pins, self.aliases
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
        fields = msgspec.structs.astuple(totals)
        self.kv.put(keys.TOTALS, pack(fields[: _FIELDS.get(totals.version)]))


def check_migrated(tables: Tables) -> None:
    """Raise NOT_SUPPORTED until the migration to cluster version 3 is complete."""
    if tables.totals.migrated_index:
        return
    if tables.totals.version < BACK_REFERENCES:
        reason = "not all metaservers run release 0.3 or later: upgrade the others first"
    else:
        reason = "the metadata is being migrated: `tidefs status` shows the progress"
    raise TideError(Code.NOT_SUPPORTED, reason)


def applied_index_in(packed: bytes | None) -> int:
    """The applied index in stored totals."""
    return _totals_in(packed).applied_index


def check_version(version: int) -> None:
    """Raise WRONG_PROTOCOL if this release does not support a cluster version: its state would
    diverge from the rest of the group."""
    if version > NEWEST:
        raise TideError(
            Code.WRONG_PROTOCOL,
            f"the cluster is at version {version}, and this metaserver's release knows none above"
            f" {NEWEST}: start the release that the other metaservers run",
        )


_VERSION_AT = Totals.__struct_fields__.index("version")
_FIELDS = {
    0: _VERSION_AT,
    1: Totals.__struct_fields__.index("snapshot"),
    2: Totals.__struct_fields__.index("migration"),
}
"""The number of fields stored at each cluster version, whose releases can read no others."""


def _totals_in(packed: bytes | None) -> Totals:
    if packed is None:
        return Totals()
    fields = unpack_stored(packed)
    check_version(fields[_VERSION_AT] if len(fields) > _VERSION_AT else 0)
    return Totals(*fields)
