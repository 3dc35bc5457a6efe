"""Makes the start of a process cheap. Importing takes most of the CPU time of a command."""

import gc
from collections.abc import Sequence

from ...fs.imports import postpone_imports

LONG_COMMANDS = {"backup", "bench", "csi", "dashboard", "semantics", "stress", "top", "watch"}
LONG_OPTIONS = {"--config", "--foreground"}
"""The options that run a server, a supervisor or the client of a mount."""


def begin_imports(arguments: Sequence[str]) -> None:
    """Prepare this process for the imports of ``tidefs ARGUMENTS``. They create many objects and
    hardly any garbage, so the collector pauses until ``end_imports``."""
    gc.disable()
    options = (word.partition("=")[0] for word in arguments)
    if LONG_COMMANDS.isdisjoint(arguments[:1]) and LONG_OPTIONS.isdisjoint(options):
        postpone_imports()


def end_imports() -> None:
    """Resume the collector if it is paused. No collection examines the objects that exist now, not
    even those at exit (the gc module's documentation, ``freeze``)."""
    if not gc.isenabled():
        gc.freeze()
        gc.enable()
