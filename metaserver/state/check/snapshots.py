"""Checks the records that are preserved for snapshots. Pure."""

from collections import Counter
from collections.abc import Iterator

from ....fs.codec import unpack
from .. import keys
from ..snapshots.held_space import TOTAL, charge_key
from ..snapshots.preserved import index_row
from ..tables.catalog import Tables


def check_snapshots(tables: Tables) -> Iterator[str]:
    """Yield a message for each finding."""
    yield from _check_versions(tables)
    yield from _check_derived(tables)
    yield from _check_sums(tables)


def _check_versions(tables: Tables) -> Iterator[str]:
    epochs = set(tables.history.epochs)
    pinned: Counter[int] = Counter()
    for key, epoch, value in tables.history.versions.all():
        if epoch not in epochs:
            yield f"a record is preserved for snapshot {epoch}, which does not exist"
        if key[:1] == keys.MAP and value is not None:
            pinned[unpack(value)] += 1
    if pinned != dict(tables.history.pinned()):
        yield "the chunks in snapshots differ from the pinned chunks"
    for handle in pinned:
        if tables.chunks.record(handle) is None:
            yield f"chunk {handle} is in a snapshot, but is missing"


def _check_derived(tables: Tables) -> Iterator[str]:
    """Check that each version has its index row and its charge, and that no others exist."""
    versions = tables.history.versions
    rows = charges = 0
    for version in versions.all():
        is_due = versions.must_be_indexed(version)
        what = f"record {version.key!r} of snapshot {version.epoch}"
        row, flag = index_row(version)
        found = tables.kv.get(row)
        rows += found is not None
        if found != flag and (is_due or found is not None):
            yield f"{what} is missing or wrong in the index"
        if (charge := charge_key(version)) is not None:
            is_charged = tables.kv.get(charge) is not None
            charges += is_charged
            if is_due and not is_charged:
                yield f"the space of {what} is not accounted for"
    if (extra := sum(1 for _ in tables.kv.scan(keys.VERSION_INDEX)) - rows) > 0:
        yield f"the index has {extra} records that no snapshot has"
    if (extra := sum(1 for _ in tables.history.space.charges()) - charges) > 0:
        yield f"space is accounted for {extra} records that no snapshot has"


def _check_sums(tables: Tables) -> Iterator[str]:
    space = tables.history.space
    counted: Counter[int] = Counter()
    for epoch, length in space.charges():
        counted.update({epoch: length, TOTAL: length})
    stored = space.sums()
    for epoch in sorted({*counted, *stored}):
        if counted[epoch] != stored.get(epoch, 0):
            whose = "all snapshots" if epoch == TOTAL else f"snapshot {epoch}"
            yield f"{stored.get(epoch, 0)} bytes are accounted to {whose}, not {counted[epoch]}"
