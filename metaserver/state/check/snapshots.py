"""The file-system check of what snapshots have. Pure."""

from collections import Counter
from collections.abc import Iterator

from ....fs.codec import unpack
from .. import keys
from ..tables.catalog import Tables


def check_snapshots(tables: Tables) -> Iterator[str]:
    """Every finding, in words."""
    epochs = set(tables.history.epochs)
    pinned: Counter[int] = Counter()
    for epoch, key, value in tables.history.kept():
        if epoch not in epochs:
            yield f"a record is kept for snapshot {epoch}: it is gone"
        if key[:1] == keys.MAP and value is not None:
            pinned[unpack(value)] += 1
    if pinned != dict(tables.history.pinned()):
        yield "snapshots have other chunks than are noted"
    for handle in pinned:
        if tables.chunks.record(handle) is None:
            yield f"chunk {handle} is in a snapshot, and is gone"
