"""TideFS: a distributed file system that a person mounts with one command.

``tidefs.connect(source)`` uses the file system without a mount: see `docs/reference/python-api.md`.
Each name is imported at its first use, because every command and server imports this package.
"""

import importlib

__version__ = "0.7.0"

TYPE_CHECKING = False  # type checkers take this name for true; importing `typing` takes time
if TYPE_CHECKING:
    from .deploy.api.connect.connecting import connect, connect_async
    from .deploy.api.files.async_file import AsyncFile
    from .deploy.api.files.async_file_system import AsyncFileSystem
    from .deploy.api.files.blocking_files import Lock, StagedFile, Watch
    from .deploy.api.files.errors import ConflictError, CursorExpiredError
    from .deploy.api.files.file_system import FileSystem
    from .deploy.api.files.locks import AsyncLock
    from .deploy.api.files.results import DirEntry, Location, Replica, Snapshot, Stat
    from .deploy.api.files.staging import AsyncStagedFile
    from .deploy.api.files.watching import AsyncWatch, Event

__all__ = [
    "AsyncFile",
    "AsyncFileSystem",
    "AsyncLock",
    "AsyncStagedFile",
    "AsyncWatch",
    "ConflictError",
    "CursorExpiredError",
    "DirEntry",
    "Event",
    "FileSystem",
    "Location",
    "Lock",
    "Replica",
    "Snapshot",
    "StagedFile",
    "Stat",
    "Watch",
    "connect",
    "connect_async",
]

_EXPORTS = {
    "deploy.api.files.async_file": ("AsyncFile",),
    "deploy.api.files.async_file_system": ("AsyncFileSystem",),
    "deploy.api.files.blocking_files": ("Lock", "StagedFile", "Watch"),
    "deploy.api.files.errors": ("ConflictError", "CursorExpiredError"),
    "deploy.api.files.file_system": ("FileSystem",),
    "deploy.api.files.locks": ("AsyncLock",),
    "deploy.api.files.results": ("DirEntry", "Location", "Replica", "Snapshot", "Stat"),
    "deploy.api.files.staging": ("AsyncStagedFile",),
    "deploy.api.files.watching": ("AsyncWatch", "Event"),
    "deploy.api.connect.connecting": ("connect", "connect_async"),
}

if not TYPE_CHECKING:  # otherwise type checkers would accept any misspelt name

    def __getattr__(name: str) -> object:
        if name == "admin" or name in __all__:
            importlib.import_module(".deploy.api.files", __name__)  # checks before trio's import
        if name == "admin":
            return importlib.import_module(".admin", __name__)
        for module, names in _EXPORTS.items():
            if name in names:
                return getattr(importlib.import_module(f".{module}", __name__), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__, "admin"})
