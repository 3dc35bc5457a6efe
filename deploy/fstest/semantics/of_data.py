"""Litmus tests of when the data written to one file becomes visible to other mounts. Pure."""

from ....fs.limits import KIB
from .contents import words_of
from .guarantees import MODES, guaranteed
from .model import UNFORESEEN, Litmus, Outcome, Seen
from .steps import (
    A,
    B,
    C,
    File,
    Race,
    Step,
    Until,
    closes,
    gets_size,
    maps,
    opens,
    peeks,
    publishes,
    reads,
    stores,
    syncs_mapping,
    unmaps,
    writes,
)

_LARGE = File("x", blocks=7, block_bytes=128 * KIB)

OWN_WRITE = Litmus(
    name="own-write",
    question="A writes to a file and reads it again. Does it read what it has written?",
    source="POSIX write(2): the minimum that every file system guarantees",
    mounts=1,
    files=(File("x"),),
    program=(
        Step(A, opens("x", to_write=True)),
        Step(A, writes("x", "new")),
        Step(A, reads("x"), "r"),
        Step(A, closes("x")),
    ),
    outcomes=(
        Outcome("new", "A reads its own write", {"r": "new"}),
        Outcome("old", "A reads the old data", {"r": "old"}),
    ),
    guarantees=guaranteed(
        uncached=("new", "read"), nfs=("new", "own"), strict=("new", "order"), afs=("new", "own")
    ),
)

READ_AFTER_WRITE = Litmus(
    name="read-after-write",
    question="A has written and not yet closed the file. B opens it now. Does B see the write?",
    source="POSIX read(2) and write(2); Sandberg et al. 1985",
    mounts=2,
    files=(File("x"),),
    program=(
        Step(A, opens("x", to_write=True)),
        Step(A, writes("x", "new")),
        Step(B, peeks("x"), "r"),
        Until(B, peeks("x"), "new"),
    ),
    outcomes=(
        Outcome("new", "B sees what A has written", {"r": "new"}),
        Outcome("old", "B still sees the old data", {"r": "old"}),
    ),
    guarantees=guaranteed(
        uncached=("new", "write"),
        nfs=("new | old", "write"),
        strict=("new", "write"),
        afs=("old", "close"),
    ),
)

READ_AFTER_CLOSE = Litmus(
    name="read-after-close",
    question="A has written and closed the file. B opens it now. Does B see the write?",
    source="RFC 7530 section 10.3.1 (close-to-open); Howard et al. 1988",
    mounts=2,
    files=(File("x"),),
    program=(
        Step(B, peeks("x"), "before"),
        Step(A, opens("x", to_write=True)),
        Step(A, writes("x", "new")),
        Step(A, closes("x")),
        Step(B, opens("x")),
        Step(B, reads("x"), "r"),
        Step(B, closes("x")),
    ),
    outcomes=(
        Outcome("new", "B sees what A has written", {"r": "new"}),
        Outcome("old", "B still sees the old data", {"r": "old"}),
    ),
    guarantees=guaranteed(
        uncached=("new", "write"),
        nfs=("new", "close"),
        strict=("new", "write"),
        afs=("new", "close"),
    ),
)

ALREADY_OPEN = Litmus(
    name="already-open",
    question="B keeps the file open while A writes and closes it. Does B see the write?",
    source="Howard et al. 1988; RFC 7530 section 10.3.1",
    mounts=2,
    files=(File("x"),),
    program=(
        Step(B, opens("x")),
        Step(B, reads("x"), "before"),
        Step(A, opens("x", to_write=True)),
        Step(A, writes("x", "new")),
        Step(A, closes("x")),
        Step(B, reads("x"), "r"),
        Until(B, reads("x"), "new"),
    ),
    outcomes=(
        Outcome("new", "B sees the change in the file it has open", {"r": "new"}),
        Outcome("old", "B keeps seeing the file as it was", {"r": "old"}),
    ),
    guarantees=guaranteed(
        uncached=("new", "read"),
        nfs=("new | old", "read"),
        strict=("new", "read"),
        afs=("old", "read"),
    ),
)

EMPTY_WHEN_OPENED = Litmus(
    name="empty-when-opened",
    question="B has opened an empty file. A fills it and closes it. Does B read the new data?",
    source="Howard et al. 1988; RFC 7530 section 10.3.1",
    mounts=2,
    files=(File("x", blocks=0),),
    program=(
        Step(B, opens("x")),
        Step(B, reads("x"), "before"),
        Step(A, opens("x", to_write=True)),
        Step(A, writes("x", "new")),
        Step(A, closes("x")),
        Step(B, reads("x"), "r"),
        Until(B, reads("x"), "new"),
    ),
    outcomes=(
        Outcome("new", "B reads what A has filled the file with", {"r": "new"}),
        Outcome("nothing", "B reads nothing: the file was empty", {"r": "nothing"}),
    ),
    guarantees=guaranteed(
        uncached=("new", "read"),
        nfs=("new | nothing", "read"),
        strict=("new", "read"),
        afs=("nothing", "read"),
    ),
)

SIZE_WHILE_WRITING = Litmus(
    name="size-while-writing",
    question="A extends a file and has not closed it. Which size does B see?",
    source="POSIX stat(2); RFC 1813 section 4.11 (caching)",
    mounts=2,
    files=(File("x", blocks=1),),
    program=(
        Step(B, gets_size("x"), "before"),
        Step(A, opens("x", to_write=True)),
        Step(A, writes("x", "new", blocks=4)),
        Step(B, gets_size("x"), "r"),
        Until(B, gets_size("x"), "4 blocks"),
    ),
    outcomes=(
        Outcome("all of it", "B sees the new size", {"r": "4 blocks"}),
        Outcome("some of it", "B sees a size in between", {"r": "2 blocks"}, ({"r": "3 blocks"},)),
        Outcome("none of it", "B sees the old size", {"r": "1 block"}),
    ),
    guarantees=guaranteed(
        uncached=("all of it", "names"),
        nfs=("all of it | some of it | none of it", "names"),
        strict=("all of it", "names"),
        afs=("none of it", "close"),
    ),
)

LAST_CLOSE = Litmus(
    name="last-close",
    question="A writes, then B writes the same bytes; B closes first, then A. Which write wins?",
    source="Howard et al. 1988 (last close); POSIX write(2) (last write)",
    mounts=3,
    files=(File("x"),),
    program=(
        Step(A, opens("x", to_write=True)),
        Step(B, opens("x", to_write=True)),
        Step(A, writes("x", "A")),
        Step(B, writes("x", "B")),
        Step(B, closes("x")),
        Step(A, closes("x")),
        Step(C, peeks("x"), "r"),
    ),
    outcomes=(
        Outcome("B's", "the last write wins (B)", {"r": "B"}),
        Outcome("A's", "the last close wins (A)", {"r": "A"}),
        Outcome("lost", "neither: both writes are lost", {"r": "old"}),
    ),
    guarantees=guaranteed(
        uncached=("B's", "writers"),
        nfs=("B's | A's", "writers"),
        strict=("B's", "writers"),
        afs=("A's", "writers"),
    ),
)

TWO_HALVES = Litmus(
    name="two-halves",
    question="A writes one half of a file, B the other; B closes first. Do both halves survive?",
    source="Howard et al. 1988; Sandberg et al. 1985 (files are shared by blocks)",
    mounts=3,
    files=(File("x", blocks=2),),
    program=(
        Step(A, opens("x", to_write=True)),
        Step(B, opens("x", to_write=True)),
        Step(A, writes("x", "A")),
        Step(B, writes("x", "B", first=1)),
        Step(B, closes("x")),
        Step(A, closes("x")),
        Step(C, peeks("x"), "r"),
    ),
    outcomes=(
        Outcome("both", "both halves survive", {"r": "A B"}),
        Outcome("only A's", "B's half is lost: A closed last", {"r": "A old"}),
        Outcome("only B's", "A's half is lost, though A closed last", {"r": "old B"}),
    ),
    guarantees=guaranteed(
        uncached=("both", "writers"),
        nfs=("both", "writers"),
        strict=("both", "writers"),
        afs=("only A's", "writers"),
    ),
)


def _whole_or_mixed(seen: Seen) -> str:
    """Classify a read as ``old``, ``new``, ``mixed`` (blocks of both versions), or ``split`` (both
    versions within one block, which a single call wrote)."""
    words = words_of(seen.get("r", ""))
    if words == {"old", "new"}:
        return "split" if "/" in seen["r"] else "mixed"
    return words.pop() if len(words) == 1 else UNFORESEEN


_PUBLISHED = (
    Outcome("new", "B sees all of the new file", {"r": "new"}),
    Outcome("old", "B sees all of the old file", {"r": "old"}),
    Outcome("mixed", "B sees new and old data in one read", {"r": "new x3 old x4"}),
    Outcome("split", "B sees a part of one write(2)", {"r": "new x3 new/old old x3"}),
)

REWRITE_IN_PLACE = Litmus(
    name="rewrite-in-place",
    question="A overwrites a large file while B reads it. Does B see a mixture of old and new?",
    source="Howard et al. 1988 (a close publishes all of it at once)",
    mounts=2,
    files=(_LARGE,),
    program=(
        Race(
            (
                Step(A, opens("x", to_write=True)),
                Step(A, writes("x", "new", blocks=_LARGE.blocks)),
                Step(A, closes("x")),
                Step(B, peeks("x"), "r"),
            )
        ),
    ),
    outcomes=_PUBLISHED,
    classify=_whole_or_mixed,
    guarantees=guaranteed(
        uncached=("new | old | mixed | split", "read"),
        nfs=("new | old | mixed | split", "write"),
        strict=("new | old | mixed | split", "read"),
        afs=("new | old", "close"),
    ),
    repeats=8,
)

REWRITE_READ_WHOLE = REWRITE_IN_PLACE._replace(
    name="rewrite-read-whole",
    question="A overwrites a large file while B reads it with O_DIRECT. Is each write(2) atomic?",
    source="POSIX read(2), write(2): atomic with respect to each other",
    program=(
        Race(
            (
                Step(A, opens("x", to_write=True)),
                Step(A, writes("x", "new", blocks=_LARGE.blocks)),
                Step(A, closes("x")),
                Step(B, peeks("x", direct=True), "r"),
            )
        ),
    ),
    guarantees=guaranteed(
        uncached=("new | old | mixed | split", "read"),
        nfs=("new | old | mixed | split", "write"),
        strict=("new | old | mixed", "direct"),
        afs=("new | old", "close"),
    ),
)

PUBLISH_BY_RENAME = Litmus(
    name="publish-by-rename",
    question="A writes a new file and renames it over the old one while B reads. Is it ever mixed?",
    source="POSIX rename(2): how editors and package managers publish a file",
    mounts=2,
    files=(_LARGE,),
    program=(Race((Step(A, publishes("x", "new", _LARGE.blocks)), Step(B, peeks("x"), "r"))),),
    outcomes=_PUBLISHED,
    classify=_whole_or_mixed,
    guarantees=guaranteed(**dict.fromkeys(MODES, ("new | old", "rename"))),
    repeats=8,
)

MAPPED = Litmus(
    name="mapped",
    question="A changes a file through a memory mapping. When does an open by B see the change?",
    source="POSIX mmap(2) and msync(2)",
    mounts=2,
    files=(File("x"),),
    program=(
        Step(A, opens("x", to_write=True)),
        Step(A, maps("x")),
        Step(A, stores("x", "new")),
        Step(B, peeks("x"), "r1"),
        Step(A, syncs_mapping("x")),
        Step(B, peeks("x"), "r2"),
        Step(A, unmaps("x")),
        Step(A, closes("x")),
        Step(B, peeks("x"), "r3"),
    ),
    outcomes=(
        Outcome("at once", "B sees it at once", {"r1": "new", "r2": "new", "r3": "new"}),
        Outcome("after msync", "B sees it after msync", {"r1": "old", "r2": "new", "r3": "new"}),
        Outcome(
            "after close", "B sees it after the close", {"r1": "old", "r2": "old", "r3": "new"}
        ),
        Outcome("never", "B does not see it at all", {"r1": "old", "r2": "old", "r3": "old"}),
    ),
    guarantees=guaranteed(
        uncached=("at once | after msync", "mmap"),
        nfs=("at once | after msync", "mmap"),
        strict=("at once | after msync", "mmap"),
        afs=("after msync | after close", "close"),
    ),
)

TESTS = (
    OWN_WRITE,
    READ_AFTER_WRITE,
    READ_AFTER_CLOSE,
    ALREADY_OPEN,
    EMPTY_WHEN_OPENED,
    SIZE_WHILE_WRITING,
    LAST_CLOSE,
    TWO_HALVES,
    REWRITE_IN_PLACE,
    REWRITE_READ_WHOLE,
    PUBLISH_BY_RENAME,
    MAPPED,
)
