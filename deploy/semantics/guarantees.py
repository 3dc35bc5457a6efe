"""What each mode promises, by topic: the sentences that the expectations rest on. Pure.

They stand word for word in docs/semantics.md (a test looks). ``afs`` is session semantics (Howard
et al. 1988), and so is ``coda`` while servers can be reached (Kistler & Satyanarayanan 1992);
``strict`` is linearizability (Herlihy & Wing 1990), and so more than sequential consistency
(Lamport 1979).
"""

from collections.abc import Mapping

from .model import Guarantee

UNCACHED, NFS, STRICT, AFS, CODA = "uncached", "nfs", "strict", "afs", "coda"
MODES = (UNCACHED, NFS, STRICT, AFS, CODA)

_EVERY_MODE = {
    "rename": "replaces atomically",
    "append": "appends of all mounts to one file are atomic, none is lost or torn",
    "lock": "whatever others changed before is seen: by read, stat and mappings, in every mode",
    "no lock": "who does not ask for one reads and writes as if there were none",
    "mmap": "written back at msync, munmap or close; between mounts as with read and write",
    "failover": "changes nothing: who holds, who waits and in which order is in the log",
}

_SESSION = "the file as it was when it was opened, but for what was written on this mount since"
_PUBLISH = "the whole content published at once: the last close wins"

SENTENCES: dict[str, dict[str, str]] = {
    UNCACHED: {
        **_EVERY_MODE,
        "names": "asked for each time",
        "read": "what the servers have now",
        "write": "committed: seen by each later read of an `uncached` mount",
        "writers": "in the order in which the writes reached the primary",
        "close": "nothing left to do",
    },
    NFS: {
        **_EVERY_MODE,
        "names": "believed for 3 to 60 s, longer the longer a file has not changed",
        "own": "what this mount did itself is seen at once",
        "read": "what the mount has, as of the last open or later",
        "write": "in this mount's memory",
        "writers": "the last flush of each byte range wins",
        "close": "whoever opens the file afterwards sees all of it",
    },
    STRICT: {
        **_EVERY_MODE,
        "order": "have one order, which is also that of their clocks",
        "names": "nothing changes, by whatever mount, before the promise is recalled",
        "read": "as it was at one moment between call and return",
        "direct": "all bytes of a read(2) of up to 1,020 KiB are of one moment",
        "write": "seen by each later read of every `strict` and `uncached` mount",
        "writers": "in the order of their writes, each whole",
    },
    AFS: {
        **_EVERY_MODE,
        "names": "nothing changes, by whatever mount, before the promise is recalled",
        "own": _SESSION,
        "read": _SESSION,
        "write": _SESSION,
        "writers": _PUBLISH,
        "close": _PUBLISH,
    },
}
SENTENCES[CODA] = {
    **SENTENCES[AFS],
    "cached": "what this machine has is shown as it had it last",
    "missing": "what it does not have fails at once with ENONET",
    "both": "what the first one has sent keeps the name, and that of the second one is beside it",
    "removal": "the file, as it was written",
    "locks": "locks exclude processes of this machine only",
    "weak": "changes wait for 30 s before they are sent",
}
"""While servers can be reached, it promises what ``afs`` does."""

MEANING: dict[str, str] = {
    UNCACHED: "Nothing is kept in the memory of a mount: each call asks the servers.",
    NFS: "What was read is kept for a while. Who opens a file after its close sees all of it.",
    STRICT: "Mounts keep what they read, and the servers tell them before it changes.",
    AFS: "Who opens a file works on it as it was then. Closing it publishes the changes.",
    CODA: "As afs; and without servers each mount works on with the files that it has.",
}
"""One line for each mode."""


def guaranteed(**rows: tuple[str, str]) -> Mapping[str, Guarantee]:
    """The row of each mode: the outcomes that it allows, separated by ``|``, and the topic. That of
    ``coda`` is the row of ``afs`` unless it is given."""
    rows.setdefault(CODA, rows[AFS])
    assert set(rows) == set(MODES), rows
    return {mode: _lease(mode, *row) for mode, row in rows.items()}


def cut_off(outcomes: str, topic: str) -> Mapping[str, Guarantee]:
    """The row of a test that cuts off a mount. In other modes than ``coda`` calls wait then."""
    return {CODA: _lease(CODA, outcomes, topic)}


def _lease(mode: str, outcomes: str, topic: str) -> Guarantee:
    names = frozenset(name.strip() for name in outcomes.split("|"))
    return Guarantee(names, SENTENCES[mode][topic])
