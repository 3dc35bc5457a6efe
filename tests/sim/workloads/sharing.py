"""Creates the applications that share files under locks in one run, and their files."""

import random
from collections.abc import Iterator

from ..harness.checkers.lock_book import Book
from ..harness.cluster import Cluster
from ..harness.nemesis_locks import LOCK_FAULTS
from ..harness.nemesis_outages import OUTAGE
from ..harness.options import Options
from .appenders import Appender, Journal
from .lockers import Locker
from .mail import Mailer, Spool
from .sharers import Sharer
from .synced_loggers import make_synced_loggers
from .tallies import Counter, Tally

POWER_LOSSES = frozenset({"crash_chunkserver", "crash_chunkservers"})
UNSAFE = POWER_LOSSES | {"crash_client", *LOCK_FAULTS, OUTAGE, "isolate"}
"""The faults under which data that is closed but not synced may be lost."""


def make_sharers(cluster: Cluster, options: Options, chance: random.Random) -> Iterator[Sharer]:
    """Create the applications that the options specify."""
    if not options.sharers:
        return
    sync = not POWER_LOSSES.isdisjoint(options.faults)
    book = Book(cluster.watch.locks.ledger)
    for number in range(options.lockers):
        yield Locker(cluster, f"l{number}", number, book)
    tallies = [
        Tally(
            (name,),
            options.counters,
            on_chunks=on_chunks,
            flock=chance.random() < 0.5,
            sync=on_chunks and sync,
        )
        for name, on_chunks in ((b"inline", False), (b"chunks", True))
    ]
    for number in range(options.counters):
        yield Counter(cluster, f"n{number}", number, tallies)
    journal = Journal((b"journal",), sync=sync)
    length_max = chance.choice((100, 3_000, 40_000))
    for number in range(options.appenders):
        empties = options.logs_emptied
        yield Appender(cluster, f"a{number}", number, journal, length_max, empties=empties)
    spool = Spool()
    sync = not UNSAFE.isdisjoint(options.faults)
    for number in range(options.mailers):
        yield Mailer(cluster, f"p{number}", number, spool, length_max, sync=sync)
    yield from make_synced_loggers(cluster, options, chance)
