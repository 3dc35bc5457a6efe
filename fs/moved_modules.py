"""Keeps the module names of release 0.3 importable, because its pickles contain them.

The root package installs the finder: loading a pickle imports that package before any other.
"""

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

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


class MovedModules:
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
