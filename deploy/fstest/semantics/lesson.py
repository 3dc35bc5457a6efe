"""The lesson: the experiments that show how the three classic semantics differ. Does no I/O."""

from typing import NamedTuple

from ....client.modes import ALIASES, canonical_name
from .guarantees import AFS, CODA

SEMANTICS = {mode: name for name, mode in ALIASES.items()}
"""The name of the semantics of each mode in the lesson, in the order of its columns."""

UNIX = "unix"
WITHOUT_WRITE_BACK = "writeback=off"
"""By default, a mount may buffer a close under a write lease, which even a reader then recalls."""
APPEND_AT_CLOSE = "append=close"
"""By default, appends are published before the close, and merge with those of other mounts."""
LOCAL_FSYNC = "fsync=local"
"""By default, fsync(2) publishes a file before its close."""
TEXTBOOK_OPTIONS = (WITHOUT_WRITE_BACK, APPEND_AT_CLOSE, LOCAL_FSYNC)


def mode_of(name: str) -> str:
    """The mode for which a name stands. Most textbooks call sequential semantics UNIX semantics."""
    return canonical_name("sequential" if name == UNIX else name)


def textbook_options(mode: str) -> tuple[str, ...]:
    """The mount options with which a mode follows the textbooks."""
    return {AFS: TEXTBOOK_OPTIONS, CODA: (WITHOUT_WRITE_BACK, LOCAL_FSYNC)}.get(mode, ())


class LessonTopic(NamedTuple):
    """One row: the name of an experiment, its steps in a few words, and the reason for its
    outcomes."""

    test: str
    situation: str
    why: str


TOPICS = (
    LessonTopic(
        "read-after-write",
        "A writes; B opens and reads",
        "Only sequential semantics promises that B sees each write at once.",
    ),
    LessonTopic(
        "read-after-close",
        "A writes, closes; B opens and reads",
        "In all three, an open of the same file after the close finds the write.",
    ),
    LessonTopic(
        "already-open",
        "B has x open; A writes, closes; B reads",
        "B has not reopened: a session keeps its version; a cache may be stale.",
    ),
    LessonTopic(
        "last-close",
        "A, then B overwrite x; A closes last",
        "Where writes stay cached until the close, the last close wins.",
    ),
    LessonTopic(
        "two-halves",
        "Each writes one half; A closes last",
        "A session publishes the whole file; the others send only the written bytes.",
    ),
    LessonTopic(
        "create-seen",
        "B misses y; A creates y; B looks again",
        "A recall or a callback tells B at once; a cached name may be stale.",
    ),
)

COST = LessonTopic(
    "write-sharing",
    "Cost: 10 times, A writes and B reads",
    "Sessions work on cached copies; sequential semantics pays for every turn.",
)
"""Its cells show ``LitmusResult.trips``, the requests to the servers, instead of an outcome."""
