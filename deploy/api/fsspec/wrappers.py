"""Makes the context managers of libraries tell their files that an error has ended the block.

These classes call only ``close`` on their file, whatever ends their ``with``. A program that closes
a complete file in an exception handler makes the same call, so the file cannot tell them apart.
"""

import gc
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any

_WRAPPERS = {
    "fsspec.core": "OpenFile",
    "pandas.io.common": "IOHandles",
    "pyarrow.parquet.core": "ParquetWriter",
}

leaving: ContextVar[BaseException | None] = ContextVar("leaving", default=None)
"""While the ``__exit__`` of such a class runs, the exception that it has received."""


def adapt_wrappers() -> None:
    """Adapt the classes that are imported. For other files than ours they behave as before."""
    for module, name in _WRAPPERS.items():
        if (kind := getattr(sys.modules.get(module), name, None)) is not None:
            _adapt(kind)


def close_writers(files: list[Any]) -> None:
    """At exit, have pyarrow write the footers of these files. Its finalizer would come too late."""
    module = sys.modules.get("pyarrow.parquet.core")
    if module is None or not files:
        return
    for writer in [one for one in gc.get_objects() if issubclass(type(one), module.ParquetWriter)]:
        where = getattr(writer, "where", "")
        if any(where is one or str(where).endswith(one.path.lstrip("/")) for one in files):
            with suppress(OSError, ValueError):  # closing the file reports the failure
                writer.close()


@cache
def _adapt(kind: Any) -> None:
    original: Callable[..., object] = kind.__exit__

    @wraps(original)
    def leave(self: object, *outcome: Any) -> object:
        token = leaving.set(outcome[1] if outcome[1:] else None)
        try:
            return original(self, *outcome)
        finally:
            leaving.reset(token)

    kind.__exit__ = leave


adapt_wrappers()  # `with fsspec.open(...)` looks up its ``__exit__`` before it opens the file
