"""Gives each volume its own subdirectory in the storage of fsspec's caches.

``fsspec.implementations.cached`` names a cached file by its path alone, and asks the target file
system for no key. The hook is the assignment of the target, because the constructor of the first
cache may already be running when it imports this module.
"""

import os
import shutil
from contextlib import suppress
from hashlib import sha256
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.implementations.cache_metadata import CacheMetadata
from fsspec.implementations.cached import CachingFileSystem

from ....fs import local_paths


class _Target:
    """The attribute ``fs`` of a cache. Caches of other file systems are unaffected."""

    def __set__(self, cache: Any, target: Any) -> None:
        object.__getattribute__(cache, "__dict__")["fs"] = target
        while isinstance(target, AbstractFileSystem):
            if hasattr(type(target), "_tidefs_cache_key"):
                _move_storage(cache, target._tidefs_cache_key())
                return
            target = object.__getattribute__(target, "__dict__").get("fs")  # as of ``dir::``


def _move_storage(cache: Any, key: object) -> None:
    name = "tidefs-" + sha256(repr(key).encode()).hexdigest()[:32]
    *read_only, writable = (os.path.join(directory, name) for directory in cache.storage)
    with suppress(FileExistsError):
        os.mkdir(writable)
        shutil.copymode(cache.storage[-1], writable)  # several users may share the storage
    usable = [path for path in read_only if local_paths.is_directory(path, if_unknown=False)]
    cache.storage = [*usable, writable]
    cache._metadata = CacheMetadata(cache.storage)
    cache.load_cache()


def adapt_caches() -> None:
    """Separate the caches of file systems whose ``_tidefs_cache_key()`` differs."""
    CachingFileSystem.fs = _Target()
