"""`tidefs fsck` asks metaservers what is wrong (method numbers 0x08..).

All of this is done in parts: a command sends the same request again and again, and says how far it
is. So no reply is long, and no server has to remember who asks.
"""

from .base import Message, Request, method
from .chunk import ChunksRead


class StateFinding(Message):
    """Something in the state that is wrong, and what to do about it. ``repairable``: RepairState
    corrects it."""

    thing: str
    reason: str
    remedy: str
    repairable: bool


class StateChecked(Message):
    """So many ``rows`` of about ``total`` were read so far, and these ``findings`` are new.

    ``is_over``: that was all, or so many things are wrong that the rest is left for the next
    time (``is_complete``).
    """

    rows: int
    total: int
    findings: list[StateFinding]
    is_over: bool
    is_complete: bool


@method(0x0804)
class CheckState(Request[StateChecked]):
    """Check the whole state of a member, as it is now. Any member answers, after a second at most:
    ask again until it is over. Otherwise it gives up after half a minute.

    ``run`` is a random number: another one begins a new check. ``known``: so many findings of this
    one have arrived. BUSY while the member checks its state for somebody else.
    """

    run: int
    known: int


class StateRepaired(Message):
    """How many corrections were made. Check again, as more may follow from them."""

    corrections: int


@method(0x0805)
class RepairState(Request[StateRepaired]):
    """Correct what this check of the leader has found, by entries of the log. What has changed
    since is left alone. INVALID: it is not the last one, or was begun before this term."""

    run: int


class CopiesFound(Message):
    """The replicas of a chunk, where they are not as they should be.

    ``inode`` 0: no file has this chunk, so all of them are garbage. ``wanted``: how many there
    should be. ``good``: whole ones on servers that are up. ``away``: on servers that are down.
    ``useless``: servers that are up and have a damaged or an old one.
    """

    handle: int
    inode: int
    index: int
    wanted: int
    good: int
    away: int
    useless: list[int]


class CopiesChecked(Message):
    """``chunks`` were looked at, the last one ``after``, and these are not as they should be.

    ``is_over``: there are no chunks behind these. ``rewritten``: until a recovery is accepted, the
    inodes of those chunks that the lost history has opened for writing.
    """

    after: int
    chunks: int
    found: list[CopiesFound]
    is_over: bool
    rewritten: tuple[int, ...] = ()


@method(0x0801)
class CheckCopies(Request[CopiesChecked]):
    """Compare what chunkservers have with what files need, for the next chunks behind ``after``, or
    only for ``handles`` if there are any.

    A chunk that is being written or copied may be among them: ask again before you believe it.
    BUSY while chunkservers still tell a new leader what they have.
    """

    after: int
    handles: list[int]


@method(0x0802)
class ReadCopies(Request[ChunksRead]):
    """Have a chunkserver read chunks, and check every byte: see ``ReadAll``. DISCONNECTED: it is
    down."""

    server: int
    after: int
    only: tuple[int, ...] = ()


class Damages(Message):
    """(server, handle, offset, inode) of damaged blocks, and the ``number`` of the last one of
    them. Inode 0: the chunk is in no file any more. ``reported``: up to this number they were in a
    report to somebody."""

    number: int
    blocks: list[tuple[int, int, int, int]]
    reported: int


@method(0x0803)
class ListDamage(Request[Damages]):
    """The damaged blocks that anybody has met after the one with this ``number``, as far as this
    leader remembers them. -1: none, only the numbers. ``reported``: those up to ``number`` are in a
    report now."""

    number: int
    reported: bool = False
