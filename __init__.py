"""TideFS: a distributed file system that a person mounts with one command.

``tidefs.connect(source)`` uses the file system without a mount: see `docs/reference/python-api.md`.
Each name is imported at its first use, because every command and server imports this package.
"""

import importlib

TYPE_CHECKING = False  # type checkers take this name for true; importing `typing` takes time
if TYPE_CHECKING:
    from .client.api.async_file import AsyncFile
    from .client.api.async_file_system import AsyncFileSystem
    from .client.api.blocking_files import Lock, StagedFile, Watch
    from .client.api.errors import ConflictError, CursorExpiredError
    from .client.api.file_system import FileSystem
    from .client.api.locks import AsyncLock
    from .client.api.results import DirEntry, Location, Replica, Snapshot, Stat
    from .client.api.staging import AsyncStagedFile
    from .client.api.watching import AsyncWatch, Event
    from .deploy.api.connect.connecting import connect, connect_async
    from .fs.consent import ConfirmationRequiredError
    from .fs.releases import THIS_RELEASE

    __version__ = THIS_RELEASE

__all__ = [
    "AsyncFile",
    "AsyncFileSystem",
    "AsyncLock",
    "AsyncStagedFile",
    "AsyncWatch",
    "ConfirmationRequiredError",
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
    "client.api.async_file": ("AsyncFile",),
    "client.api.async_file_system": ("AsyncFileSystem",),
    "client.api.blocking_files": ("Lock", "StagedFile", "Watch"),
    "client.api.errors": ("ConflictError", "CursorExpiredError"),
    "client.api.file_system": ("FileSystem",),
    "client.api.locks": ("AsyncLock",),
    "client.api.results": ("DirEntry", "Location", "Replica", "Snapshot", "Stat"),
    "client.api.staging": ("AsyncStagedFile",),
    "client.api.watching": ("AsyncWatch", "Event"),
    "deploy.api.connect.connecting": ("connect", "connect_async"),
    "fs.consent": ("ConfirmationRequiredError",),
}

if not TYPE_CHECKING:  # otherwise type checkers would accept any misspelt name

    def __getattr__(name: str) -> object:
        if name == "__version__":
            return importlib.import_module(".fs.releases", __name__).THIS_RELEASE
        if name == "admin" or name in __all__:
            importlib.import_module(".client.api", __name__)  # checks before trio's import
        if name == "admin":
            return importlib.import_module(".admin", __name__)
        for module, names in _EXPORTS.items():
            if name in names:
                return getattr(importlib.import_module(f".{module}", __name__), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__, "__version__", "admin"})
