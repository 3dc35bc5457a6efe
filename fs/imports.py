"""Imports that a short command postpones until it uses the module, which most runs never do.

Every other process imports these modules at once. A server, a mount or an application must not
import later: by then the package may have been upgraded, or may lie below the process's own mount.

Type checkers and the import contracts need the ordinary statement as well::

    if TYPE_CHECKING:
        from . import large
    else:
        large = on_demand(".large", __package__)
"""

from importlib import import_module

_postpones = False


def postpone_imports() -> None:
    """Declare this process a short command. Affects only later calls of ``on_demand``."""
    global _postpones  # noqa: PLW0603 - a property of the process, like sys.modules
    _postpones = True


def on_demand(name: str, package: str | None = None) -> object:
    """The module, or in a short command a proxy that imports it when an attribute is read."""
    return _Postponed(name, package) if _postpones else import_module(name, package)


class _Postponed:
    def __init__(self, name: str, package: str | None) -> None:
        self._module = name, package

    def __getattr__(self, attribute: str) -> object:
        return getattr(import_module(*self._module), attribute)
