"""Runs ``tidefs`` in a process in which one function finds the disk full.

    python failing_at.py MODULE:NAME[.NAME] tidefs.deploy ARGUMENTS...

A function of TideFS raises TideError, and any other OSError.
"""

import errno
import os
import pkgutil
import runpy
import sys

from tidefs.fs.errors import Code, TideError


def main():
    module, _, path = sys.argv[1].partition(":")
    owners, _, name = path.rpartition(".")
    owner = pkgutil.resolve_name(f"{module}:{owners}")
    is_ours = getattr(owner, name).__module__.startswith("tidefs.")

    def fail(*arguments, **options):
        text = os.strerror(errno.ENOSPC)
        raise TideError(Code.NO_SPACE, text) if is_ours else OSError(errno.ENOSPC, text)

    setattr(owner, name, fail)
    sys.argv = sys.argv[2:]
    runpy.run_module(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
