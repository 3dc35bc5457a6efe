"""The long table of `tidefs bench` beside a local directory, as cold as this user can make it.

tests/bench/table.py DIR [options of tidefs bench]
"""

import os
import sys
import tempfile

from tidefs.deploy.cli import tidefs
from tidefs.deploy.fstest.bench.caches import DROP_CACHES

if __name__ == "__main__":
    given = sys.argv[1:]
    sizes = [] if "--quick" in given else ["--long"]
    cold = ["--drop-caches"] if os.access(DROP_CACHES, os.W_OK) else []
    tidefs(["bench", "--compare", tempfile.gettempdir(), *sizes, *cold, *given], "tidefs")
