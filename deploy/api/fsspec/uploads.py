"""``put`` outside a transaction: small files are stored together."""

import os
import stat
from collections.abc import Sequence
from typing import Any

from fsspec.implementations.local import LocalFileSystem

from ....client.api.collecting import CollectedFiles, small_contents


def put_all(fs: Any, sources: Sequence[str], targets: Sequence[str], callback: Any) -> None:
    """Like ``put_file`` for each pair. After an error, all earlier files are stored."""
    collected = CollectedFiles()
    directories: set[str] = set()
    callback.set_size(len(targets))
    for source, target in callback.wrap(zip(sources, targets, strict=False)):
        with callback.branched(source, target) as child:
            path = fs._path(target)
            try:
                data = _small(LocalFileSystem._strip_protocol(source))
                if data is not None and os.path.dirname(path) not in directories:
                    fs.makedirs(os.path.dirname(path), exist_ok=True)
                    directories.add(os.path.dirname(path))
            except OSError:
                data = None  # ``put_file`` raises it in its turn
            if data is None:
                collected.store(fs.connection)
                fs.put_file(source, target, callback=child)
                continue
            child.set_size(len(data))
            if collected.add(path, data):
                collected.store(fs.connection)
            child.relative_update(len(data))
    collected.store(fs.connection)


def _small(path: str) -> bytes | None:
    if not stat.S_ISREG(os.stat(path).st_mode):
        return None
    with open(path, "rb", 0) as file:
        return small_contents(file)
