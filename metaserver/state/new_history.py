"""Turns a state that may lack the end of its history into the first state of a new group. Does no
I/O.

The lost part of the history has issued numbers that chunkservers and clients still know, so all
counters jump forward. Their new values are derived from the wall clock, because nothing else orders
two restorations of one backup, or from a known term that is ahead of it. Each counter gains more
per second than a cluster can use.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, NamedTuple

from msgspec.structs import replace

from ...fs.attributes import Kind
from ...fs.codec import pack, unpack, unpack_stored
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT, version_of
from ...fs.messages.access import Access
from ...fs.messages.authority import Succession
from ...fs.messages.base import Request
from ...fs.messages.hello import CLIENT, METASERVER
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import Configuration
from ...fs.snapshot_inodes import TRASH
from . import keys
from .entries import DoubtChunks, EndSession, LogEntry
from .machine import State
from .operations.access import SUCCESSIONS_MAX
from .tables import trash_records
from .tables.accesses import ROLES, Rotation
from .tables.catalog import Tables
from .tables.goal import goal_in, put_goal
from .tables.inode import decoded
from .tables.recovery import RecoveryRecord


class AuthorityChoice(NamedTuple):
    """The authority of the new group.

    ``successions``: the successions that lead to it, beyond those in the state. ``revokes``: the
    state may admit machines that were retired later, so its keys are void, and no other machine
    may run a metaserver. ``reissued``: role and id of the servers that get their certificates
    directly from this authority.
    """

    certificate: bytes
    key: bytes
    successions: Sequence[Succession] = ()
    revokes: bool = False
    reissued: Sequence[tuple[str, int]] = ()


def adopt_authority(tables: Tables, choice: AuthorityChoice) -> None:
    """Install the chosen authority in the state. Afterwards no replacement is in progress."""
    records = tables.key_records
    rotation = tables.key_records.rotation()
    if tables.accesses.authority() != (choice.certificate, choice.key):
        tables.accesses.put_authority(choice.certificate, choice.key)
        records.put_rotation(
            Rotation(
                generation=rotation.generation + 1,
                successions=(*rotation.successions, *choice.successions)[-SUCCESSIONS_MAX:],
                exposed_to=rotation.exposed_to if rotation.next_key == choice.key else (),
            )
        )
    void = list(choice.reissued)
    if choice.revokes:
        void += [(record.role, record.number) for record in records.of(*ROLES)]
    for access in list(tables.accesses.all()):
        # A machine that has the authority's key is an owner, which has no access record.
        if any(server in choice.reissued for server in access.servers):
            _forget(tables, access)
        elif choice.revokes and access.is_owner:  # as the replacement that the state lacks has done
            servers = [server for server in access.servers if server[0] != METASERVER]
            tables.accesses.put(replace(access, servers=servers))
    for role, number in void:
        records.remove(role, number)


def _forget(tables: Tables, access: Access) -> None:
    """Remove an access without revoking it: a newer backup may have it."""
    tables.accesses.remove(access)
    for role, number in [(CLIENT, access.number), *access.servers]:
        tables.key_records.remove(role, number)


ORIGIN_S = 1_767_225_600
"""2026-01-01 00:00 UTC."""
FIRST_TERM = 1 << 24
"""The term of a recovery at ORIGIN_S. No group reaches it by elections."""
LAST_TERM = (1 << 31) - (1 << 24)
"""Leaves terms for elections; reached in 2092."""
INDEX_BITS = 16
"""Keeps indexes and data versions below 2^48, where the versions of offline clients begin."""
HANDLE_BITS = 24
TERM_GAP = 1 << 16
CLOCK_WAIT_MAX_S = 60
NUMBER_GAP = 1 << 32
INODES_PER_S = 1 << 14
INODE_CYCLE = 1 << 36
"""Snapshots have only 42 bits for an inode number, so inode numbers cannot follow the clock
indefinitely: their jump depends on the age of the state, modulo 48 days."""
FENCED_MAX = 32
RECORDS_AT_ONCE = 5_000

_PRESERVED_KEY_AT = len(keys.numbered(keys.PRESERVED, 0))


class Founding(NamedTuple):
    """The only member of the new group, the members of the old group, the highest term known to
    have been used, and the wall-clock time. ``authority``: None keeps the state's authority.
    ``is_dormant``: see ``Recoveries``."""

    own: ServerAddress
    former: Sequence[ServerAddress]
    known_term: int
    now_ns: int
    authority: AuthorityChoice | None = None
    is_dormant: bool = False


def clock_term(now_ns: int) -> int:
    """The term of a recovery at this wall-clock time. INVALID: the clock is far ahead."""
    term = FIRST_TERM + max(0, now_ns // 10**9 - ORIGIN_S)
    if term > LAST_TERM:
        raise TideError(Code.INVALID, "the clock of this machine is decades ahead: set it first")
    return term


def clock_lag_s(known_term: int, now_ns: int) -> int:
    """How long to wait for the clock to pass a term; 0 if it has, or is far behind. Without the
    wait, TERM_GAP would put the new group hours ahead of every correct clock."""
    lag_s = known_term + 1 - clock_term(now_ns)
    return lag_s if 0 < lag_s <= CLOCK_WAIT_MAX_S else 0


def begin_new_history(state: State, founding: Founding, progress: Callable[[], None]) -> None:
    """Rewrite an upgraded state; afterwards no log continues it. ``progress`` is called whenever
    the store may be committed."""
    tables = state.tables
    totals = state.totals
    _end_sessions(state, progress)
    tables.pins.end(tables.pins.live, 0)  # the lost history may have deleted their chunks
    while tables.pins.has_ended:
        tables.retention.sweep_pins(RECORDS_AT_ONCE)
        progress()
    by_clock = clock_term(founding.now_ns)
    term = _above(by_clock, max(founding.known_term, totals.applied_term), TERM_GAP)
    index = _above(term << INDEX_BITS, totals.applied_index, NUMBER_GAP)
    _raise_versions(state, index - totals.applied_index, progress)
    age_s = max(0, founding.now_ns - (totals.wall_ns or totals.time_ns)) // 10**9
    inode_jump = NUMBER_GAP + (age_s + term - by_clock) * INODES_PER_S % INODE_CYCLE
    tables.terms.end()
    totals.applied_term = term
    totals.applied_index = index
    totals.next_handle = _above(term << HANDLE_BITS, totals.next_handle, NUMBER_GAP)
    totals.next_inode += inode_jump
    totals.trash_directory += inode_jump
    totals.snapshot = (totals.snapshot + TRASH // 2) % TRASH  # half of the cycle of these numbers
    _replace_group(state, founding, term)
    for access in list(tables.accesses.all()):
        if access.token:  # the lost history may have used or withdrawn it
            _forget(tables, access)
    can_move = any(volume.root != ROOT for volume in tables.volumes.all())
    tables.volume_states.put_unconfirmed(are_unconfirmed=can_move)
    if founding.authority is not None:
        adopt_authority(tables, founding.authority)
    tables.put_totals()


def _above(by_clock: int, known: int, gap: int) -> int:
    """Return the new value of a counter. The gap applies if the clock of an earlier recovery was
    ahead of the current clock."""
    return by_clock if by_clock > known else known + gap


def apply_unlogged(state: State, request: Request[Any]) -> None:
    """Apply a request to a state that no log continues. Raises the error of the request."""
    totals = state.totals
    position = totals.applied_index + 1, totals.applied_term, totals.time_ns
    fields = unpack(pack(request))
    reply = state.apply(LogEntry(*position, 0, 0, 0, request.METHOD, fields, b"")).reply
    if isinstance(reply, TideError):
        raise reply


def _end_sessions(state: State, progress: Callable[[], None]) -> None:
    """Expire all sessions: their leases, locks and cached replies may be out of date, and a client
    whose session has expired relies on none of them. The write-back logs remain, so that no batch
    is applied twice. A log that lacks a batch refuses the next one by its number."""
    for record in list(state.sessions()):
        for inode in sorted(set(state.overwritten_in(record.session))):
            apply_unlogged(state, DoubtChunks(list(state.handles_of(inode))))
        apply_unlogged(state, EndSession(record.session, expired=True))
        progress()
    for silent in list(state.tables.sessions.silent.all()):
        apply_unlogged(state, EndSession(silent.record.session, expired=True))


def _raise_versions(state: State, jump: int, progress: Callable[[], None]) -> None:
    """Raise the versions of all inodes, to invalidate all caches. The inodes preserved for
    snapshots jump by the same amount, so that they still compare equal to unchanged live inodes."""
    kv = state.tables.kv
    for prefix in (*_RAISED, keys.PRESERVED):
        after = b""
        while records := list(islice(kv.scan(prefix, after), RECORDS_AT_ONCE)):
            for key, value in records:
                if prefix != keys.PRESERVED:
                    kv.put(key, _RAISED[prefix](value, jump))
                elif value and key[_PRESERVED_KEY_AT:].startswith(keys.INODE):
                    kv.put(key, value[:1] + _raised_inode(value[1:], jump))
            after = records[-1][0]
            progress()


def _raised_inode(packed: bytes, jump: int) -> bytes:
    inode = decoded(packed)
    if inode.kind is Kind.DIRECTORY:
        inode.content_version = inode.data_version
    elif inode.content_version:
        inode.content_version += jump
    inode.change += jump
    inode.data_version += jump
    return inode.packed()


def _raised_trash_directory(packed: bytes, jump: int) -> bytes:
    """Its versions are copies of those of an inode."""
    directory = trash_records.TrashDirectory(*unpack_stored(packed))
    directory.source_change += jump
    directory.version += jump
    return trash_records.packed(directory)


_RAISED = {keys.INODE: _raised_inode, keys.TRASH_DIRECTORY: _raised_trash_directory}


def _replace_group(state: State, founding: Founding, term: int) -> None:
    tables = state.tables
    own = founding.own
    group = tables.servers.group()
    before = tables.recoveries.last
    former = [
        *founding.former,
        *(group.places if group else ()),
        *(before.fenced if before else ()),
    ]
    places: dict[int, ServerAddress] = {}
    for address in former:
        if address.server != own.server:
            places.setdefault(address.server, address)
    removed = sorted({*places, *(group.removed if group else ())} - {own.server})
    put_goal(tables.kv, replace(goal_in(tables.kv), change=None))
    tables.servers.put_group(Configuration([own.server], [], [], [own], removed))
    fenced = list(places.values())[:FENCED_MAX]
    first_handle = state.totals.next_handle
    last_version = _highest_chunk_version(state)
    if before is not None:  # older versions on replicas are from a history that was lost earlier
        last_version = max(last_version, version_of(before.term, 0) - 1)
    tables.recoveries.put(
        RecoveryRecord(term, founding.now_ns, first_handle, True, fenced, last_version)
    )
    tables.recoveries.put_dormant(is_dormant=founding.is_dormant)


def _highest_chunk_version(state: State) -> int:
    highest = 0
    after = 0
    while True:
        records, after = state.tables.chunks.some(after, RECORDS_AT_ONCE)
        highest = max([highest, *(chunk.version for _, chunk in records)])
        if not after:
            return highest
