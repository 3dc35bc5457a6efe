"""TideFS: a distributed file system that a person mounts with one command.

``tidefs.connect(source)`` uses the file system without a mount: see `docs/reference/python-api.md`.
Each name is imported at its first use, because every command and server imports this package.
"""

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

__version__ = "0.6.0"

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

_MOVED = {
    "tidefs.client.api": "",
    "tidefs.client.api.errors": "files.errors",
    "tidefs.client.api.file_system": "files.file_system",
    "tidefs.client.api.results": "files.results",
    "tidefs.client.api.watching": "files.watching",
    "tidefs.deploy.library": "",
    "tidefs.deploy.library.connecting": "connect.connecting",
    "tidefs.deploy.library.settings": "connect.connecting",
    "tidefs.deploy.files.fsspec_file_system": "fsspec.file_system",
}
"""The modules that the pickles, the JSON and the fsspec entry point of release 0.3 name, and their
successors in `deploy/api/`. The packages are empty."""


class _MovedModules:
    """The finder and loader of those modules. A loader may replace its module in ``sys.modules``
    (the language reference, "The import system", "Loading")."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in _MOVED:
            return None
        return ModuleSpec(name, self, is_package=not _MOVED[name])  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Select the default."""

    def exec_module(self, module: ModuleType) -> None:
        if successor := _MOVED[module.__name__]:
            sys.modules[module.__name__] = importlib.import_module(f"tidefs.deploy.api.{successor}")


sys.meta_path.append(_MovedModules())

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
