"""The checksums with which a restart verifies a changed container.

A *seal* has the size and the checksum of the beginning of a container. It is the name of an empty
file (`container_files.py`), which is removed before any of those bytes changes. So a seal that does
not match shows damage, unless a power loss has undone its removal.

Mode ``coda`` also retains the writes that follow a sync. For these, a *running seal* covers the
whole container, and is renamed before and after each change (`running_sums.py`). Nothing syncs it,
so a mismatch proves no damage, but leaves the data unverified.
"""

from ...fs.limits import CONTAINER_PIECE_BYTES
from ..cache.intervals import Range
from .checksums import (
    CHECKSUM_END,
    SPARSE,
    PieceSums,
    Seal,
    aligned,
    checksum_of,
    checksum_of_all,
    is_zeros,
    pieces,
)
from .container import Container, exactly, sum_of
from .running_sums import BLOCK_BYTES, RunningSum, block_sums

SEALED_AT_ONCE_BYTES = 4 * CONTAINER_PIECE_BYTES


async def new_seal(container: Container) -> Seal:
    """The seal of all data of a container. The caller holds its ``write_lock``."""
    if (known := container.piece_sums) is None:
        known = container.piece_sums = PieceSums()
        container.watch(known.note_change)
    sums = {}
    for piece in pieces(list(aligned(container.data, container.size))):
        found = known.of(piece)
        sums[piece] = await sum_of(container, [piece], sparse=True) if found is None else found
    known.reset(sums)
    return Seal(container.size, sum(sums.values()) % CHECKSUM_END | SPARSE)


def seal_at_once(container: Container) -> Seal | None:
    """Like ``new_seal``; None if that would wait, or block the event loop."""
    content = container.content() if container.size <= SEALED_AT_ONCE_BYTES else None
    return None if content is None else Seal(container.size, checksum_of_all(content))


def is_sealed(container: Container) -> bool:
    """Whether a seal covers all data of a container."""
    return container.seal is not None and container.seal.size == container.size


async def begins_with(container: Container, seal: Seal | None) -> bool:
    """Whether there is a seal, and the container begins with the sealed bytes."""
    if seal is None or container.size < seal.size:
        return False
    size, checksum = seal
    kind = checksum & SPARSE
    ranges = aligned(container.data.within(0, size), size) if kind else [(0, size)]
    return await sum_of(container, ranges, sparse=bool(kind)) | kind == checksum


# --- running seals


def is_followed(container: Container, start: int, end: int) -> bool:
    """Like ``follow``, but return False instead of waiting."""
    if container.running is None and not container.size:
        container.running = RunningSum()
    if (running := container.running) is None:
        return False
    for index in running.lacks(start, end):
        if (block := container.file.read_nowait(index * BLOCK_BYTES, BLOCK_BYTES)) is not None:
            running.held[index] = bytes(block)
    return running.follows(start, end)


async def follow(container: Container, start: int, end: int) -> RunningSum:
    """Prepare the running sum for a change of this range. The caller holds the ``write_lock``."""
    running, container.running = container.running, None  # an interruption leaves it incomplete
    first = min(start, container.size) // CONTAINER_PIECE_BYTES * CONTAINER_PIECE_BYTES
    if running is None:
        known = container.file.expected
        is_known = known is not None and known[0] == container.size
        running = RunningSum(Seal(*known) if known and is_known else await new_seal(container))
    if first < running.prefix.size:
        await _shorten_prefix(container, running, first)
    for index in running.lacks(start, end):
        running.held[index] = await container.file.read(index * BLOCK_BYTES, BLOCK_BYTES)
    container.running = running
    return running


async def _shorten_prefix(container: Container, running: RunningSum, size: int) -> None:
    end, checksum = running.prefix
    kind = checksum & SPARSE
    for offset, stop in pieces(_data(container, size, end) if kind else [(size, end)]):
        piece = await exactly(container, offset, stop)
        running.add(offset, piece)
        if not (kind and is_zeros(piece)):
            checksum -= checksum_of(offset, [piece])
    running.prefix = Seal(size, checksum % CHECKSUM_END | kind)


def _data(container: Container, start: int, end: int) -> list[Range]:
    return list(aligned(container.data.within(start, end), end))


async def matches_running_seal(container: Container, *, is_same_boot: bool) -> bool:
    """Whether a container of an earlier mount has a running seal, and the data that it describes.
    An append that a kill has interrupted is removed."""
    seal = container.running_seal
    if seal is None or not await begins_with(container, Seal(seal.start, seal.start_checksum)):
        return False
    size = container.size
    if is_same_boot and seal.size < size < seal.next_size:
        size = seal.size
    total = 0
    for start, end in pieces(_data(container, seal.start, size)):
        total += sum(block_sums(start, await exactly(container, start, end)).values())
    if (size, total % CHECKSUM_END) not in (seal[-4:-2], seal[-2:]):
        return False
    container.resize(size)
    return True
