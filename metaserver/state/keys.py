"""The schema: every key of the state, by a prefix byte. Numbers are big endian, so that keys sort.

| key                        | value (codec.pack)                         |
|----------------------------|--------------------------------------------|
| ``T``                      | Totals                                     |
| ``i`` inode                | Inode                                      |
| ``d`` directory, name      | (inode, kind, cookie)                      |
| ``l`` directory, cookie    | (inode, name)                              |
| ``x`` inode, name          | the value of an extended attribute, raw    |
| ``b`` inode                | inline bytes, or a symlink's target, raw   |
| ``m`` inode, slot          | chunk handle; slot: see ``chunk_map.py``   |
| ``M`` inode                | spans: see ``chunk_map.py``                |
| ``D`` inode, slot          | the end of a range of detached slots       |
| ``t`` inode, chunk index   | the handle that a truncation removed       |
| ``c`` chunk handle         | ChunkRecord                                |
| ``o`` inode                | an orphan; 1: it may get a name            |
| ``y`` inode                | nothing: it is in the trash                |
| ``s`` session              | (nonce, host, pid, started_ns)             |
| ``n`` nonce                | session                                    |
| ``r`` session, slot        | SlotRecord                                 |
| ``v`` server               | (role, host, addresses)                    |
| ``z`` server               | nothing: this chunkserver is being drained |
| ``g``                      | Configuration of the group of metaservers  |
| ``e`` write-back log       | WriteBackLogRecord, without its number        |
| ``V`` inode                | VolumeRecord of the volume with that root  |
| ``C``                      | certificate and key of the authority       |
| ``A`` access               | Access                                     |
| ``E`` epoch                | SnapshotRecord: see ``history.py``         |
| ``Y`` inode                | (hourly, daily): the schedule of snapshots |
| ``G`` epoch                | Bin: see ``earlier/trash_bins.py``         |
| ``J`` epoch, key           | a record in a Bin                          |
| ``f`` volume               | TrashRecord: see ``trash.py``              |
| ``O`` epoch, key           | preserved version; empty: record absent    |
| ``p`` chunk handle         | the number of versions that pin the chunk  |
| ``h w u k q j a``          | locks: see ``table.py``                    |

The keys that begin with a byte outside ASCII:

| key                             | value (codec.pack)                                  |
|---------------------------------|-----------------------------------------------------|
| 0x80 inode, directory, cookie   | the name, raw: see ``back_references.py``           |
| 0x81 directory                  | TreeSize, its reported part: ``usage_counting.py``  |
| 0x82 directory                  | nothing: its size is not reported to its parent yet |
| 0x83 volume, kind, id           | (stored bytes, inodes): see ``usage_counting.py``   |
| 0x88 volume, kind, id           | (byte limit, inode limit): see ``quotas.py``        |
| 0x89 session                    | its budgets: see ``quotas.py``                      |
| 0x90 to 0x94                    | the trash: see ``trash_records.py``                 |
| 0x98 key, 0, epoch              | 1, or empty: see ``snapshots/preserved.py``         |
| 0x99 handle or 0, inode, epoch  | a length: see ``snapshots/charges.py``              |
| 0x9a epoch or 0                 | (bytes,) that this snapshot holds, or all of them   |
| 0x9b                            | the last ``O`` key that was indexed afterwards, raw |
| 0x9c volume                     | nothing: all its snapshots are to be removed        |
| 0xa4                            | nothing: an administrator has set the replica count |
| 0xa5                            | (server, remaining ms) of each maintenance window   |
| 0xa6                            | Goal: see ``tables/goal.py``                        |
| 0xa7                            | nothing: no replica count was given at the creation |
| 0xa8                            | RecoveryRecord: see ``tables/recovery.py``          |
| 0xa9                            | wall-clock time of the last backup, in nanoseconds  |
| 0xaa name                       | Person: see ``tables/people.py``                    |
| 0xab name                       | NamedGroup                                          |
| 0xad                            | the numbers of revoked accesses, the oldest first   |
| 0xae                            | Rotation: see ``accesses.py``                       |
| 0xaf role, number               | KeyRecord                                           |
| 0xb0                            | nothing: this restored group does not fence yet     |
| 0xb1                            | log index of the last move, until a backup has it   |
| 0xb2 to 0xb5                    | change feeds: see ``tables/feeds.py``               |
| 0xb6 volume                     | StorageClass: see ``tables/storage_classes.py``     |
| 0xb7 handle                     | nothing: this chunk is cold                         |
| 0xb8 server                     | (key, value) of each label that a command has set   |
| 0xb9 stripe                     | Stripe: see ``tables/stripes.py``                   |
| 0xba handle                     | the stripe of which this chunk is a part            |
| 0xbb handle                     | the checksums of the pieces of this part, raw       |
| 0xbe volume                     | StripeUsage                                         |
| 0xbc handle, session            | the inode: see ``tables/chunk_writers.py``          |
| 0xbd session, inode, handle     | nothing: the same record, by session                |
| 0xc8 session                    | (machine, index of its end): ``tables/sessions.py`` |
| 0xc9 term                       | (name, last index): see ``tables/recovery.py``      |
| 0xca handle                     | nothing: rewritten in a lost history; or a version  |
|                                 | up to which that history has only copied it         |
| 0xd0                            | the pins of backups: see ``tables/recovery.py``     |
| 0xd1 index of a pin, handle     | the length of a chunk that only this pin holds      |
| 0xd2                            | departures and arrivals: see ``tables/recovery.py`` |
| 0xd3                            | nothing: the recovery may have lost a move          |
| 0xd4 session                    | SilentSession: see ``tables/silent_sessions.py``    |
| 0xd5 session                    | the inodes that this silent session may have open   |
| 0xd6 session                    | nothing: this live session ends with its lease      |
| 0xd7 server                     | GenerationRecord: see ``tables/servers.py``         |
| 0xd8 volume                     | StateRecord: see ``tables/referrals.py``            |
| 0xd9 id of a move               | Move                                                |
| 0xda session                    | nothing: this silent session's locks are protected  |
| 0xdb volume                     | RoleRecord: see ``tables/roles.py``                 |
| 0xcb                            | (next alias, write floor): ``tables/aliases.py``    |
| 0xdd handle                     | Alias                                               |
| 0xde base, volume, handle       | nothing: the reference of this alias                |
| 0xdf handle                     | the shared length of this base                      |
| 0xcc inode                      | TailRecord: see ``tables/tails.py``                 |
| 0xcd token                      | (inode, size, data version) of a recovered tail     |
| 0xce inode                      | nothing: confined locks: see ``locks/table.py``     |

A client in mode ``coda`` adds records of its own (`client/coda/tree/records.py`).
The longest key is a name of 255 bytes plus 19 other bytes; LMDB allows 511.
"""

from collections.abc import Callable
from struct import Struct

TOTALS = b"T"
INODE = b"i"
DENTRY = b"d"
LISTING = b"l"
XATTR = b"x"
INLINE = b"b"
MAP = b"m"
SPANS = b"M"
DETACHED = b"D"
DROPPED = b"t"
CHUNK = b"c"
ORPHAN = b"o"
SESSION = b"s"
NONCE = b"n"
SLOT = b"r"
SERVER = b"v"
DRAINING = b"z"
GROUP = b"g"
MODLOG = b"e"
VOLUME = b"V"
AUTHORITY = b"C"
ACCESS = b"A"
SNAPSHOT = b"E"
PRESERVED = b"O"
SCHEDULE = b"Y"
BIN = b"G"
BINNED = b"J"
TRASH = b"f"
TRASHED = b"y"
PINNED = b"p"
HELD = b"h"
WAITING = b"w"
WAITS_OF = b"u"
LOCKED_BY = b"k"
LOCK_COUNT = b"q"
LOST = b"a"
HELD_COUNT = b"j"

# All letters are taken, by the keys above or by a client's own records.
BACK_REFERENCE = b"\x80"
TREE_SIZE = b"\x81"
UNREPORTED = b"\x82"
OWNER_USAGE = b"\x83"

QUOTA = b"\x88"
BUDGET = b"\x89"

TRASH_DIRECTORY = b"\x90"
TRASH_ENTRY = b"\x91"
TRASH_LINK = b"\x92"
TRASH_HOUR = b"\x93"
TRASH_INODE = b"\x94"

VERSION_INDEX = b"\x98"
CHARGE = b"\x99"
CHARGED_BYTES = b"\x9a"
INDEX_CURSOR = b"\x9b"
ENDING_SNAPSHOTS = b"\x9c"

REPLICA_COUNT_CHOSEN = b"\xa4"
MAINTENANCE = b"\xa5"
GOAL = b"\xa6"
REPLICA_COUNT_AUTOMATIC = b"\xa7"
RECOVERY = b"\xa8"
LAST_BACKUP = b"\xa9"
PERSON = b"\xaa"
NAMED_GROUP = b"\xab"
REVOKED = b"\xad"
ROTATION = b"\xae"
KEY_RECORD = b"\xaf"
DORMANT = b"\xb0"
UNSAVED_MOVE = b"\xb1"

FEED = b"\xb2"
FEED_EVENT = b"\xb3"
FEED_DIRECTORY = b"\xb4"
FEED_ENTRY = b"\xb5"

STORAGE_CLASS = b"\xb6"
COLD = b"\xb7"
LABELS = b"\xb8"
STRIPE = b"\xb9"
PART = b"\xba"
PIECE_SUMS = b"\xbb"
STRIPE_USAGE = b"\xbe"

WRITER = b"\xbc"
WRITTEN = b"\xbd"

RETAINED = b"\xc8"
TERM = b"\xc9"
REWRITTEN = b"\xca"

BACKUP_PINS = b"\xd0"
BACKUP_CHUNK = b"\xd1"
MOVED = b"\xd2"
UNCONFIRMED = b"\xd3"

SILENT = b"\xd4"
SILENT_FILES = b"\xd5"
ENDS_WITH_LEASE = b"\xd6"
GENERATION = b"\xd7"
VOLUME_STATE = b"\xd8"
MOVE = b"\xd9"
PROTECTED = b"\xda"
VOLUME_ROLE = b"\xdb"
SILENT_VOLUMES = b"\xdc"

SHARING = b"\xcb"
ALIAS = b"\xdd"
REFERENCE = b"\xde"
BASE = b"\xdf"

OPEN_TAIL = b"\xcc"
KEPT_TAIL = b"\xcd"

CONFINED = b"\xce"

NUMBER_MAX = (1 << 64) - 1
"""The largest number that a key holds."""

numbered: Callable[[bytes, int], bytes] = Struct(">cQ").pack
"""Maps (prefix, number) to the key of the record with this number, which is also the prefix of all
keys that begin with the number."""
paired: Callable[[bytes, int, int], bytes] = Struct(">cQQ").pack
"""A key of two numbers."""
tripled: Callable[[bytes, int, int, int], bytes] = Struct(">cQQQ").pack
"""A key of three numbers."""

_lock = Struct(">cQBBBQQQ")


def preserved(epoch: int, key: bytes) -> bytes:
    """The key of the version of a record that is preserved for a snapshot."""
    return numbered(PRESERVED, epoch) + key


def binned(epoch: int, key: bytes) -> bytes:
    """The key of a record in an hourly trash directory of cluster version 2."""
    return numbered(BINNED, epoch) + key


def lock_prefix(inode: int, *parts: int) -> bytes:
    """The prefix of the keys of an inode's held locks, of a kind, a mode and a size if given."""
    return numbered(HELD, inode) + bytes(parts)


def lock_key(
    inode: int, kind: int, mode: int, size: int, start: int, session: int, owner: int
) -> bytes:
    """The key of a held lock. Two locks of one owner never have the same start."""
    return _lock.pack(HELD, inode, kind, mode, size, start, session, owner)


def lock_of(key: bytes) -> tuple[int, int, int, int, int, int, int]:
    """Decode a key into the arguments of ``lock_key``."""
    _, inode, kind, mode, size, start, session, owner = _lock.unpack(key)
    return inode, kind, mode, size, start, session, owner


def named(prefix: bytes, number: int, name: bytes) -> bytes:
    """A key of a number and a name."""
    return numbered(prefix, number) + name


def first_number(key: bytes) -> int:
    """The first number in a key."""
    return int.from_bytes(key[1:9], "big")


def last_number(key: bytes) -> int:
    """The last number in a key."""
    return int.from_bytes(key[-8:], "big")


def name_in(key: bytes) -> bytes:
    """The name in a key that ``named`` has built."""
    return key[9:]
