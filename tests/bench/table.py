"""The long table of `tidefs bench` beside a local directory, as cold as this user can make it.

tests/bench/table.py DIR [options of tidefs bench]
"""

import sys
import tempfile

from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.machine import probes

if __name__ == "__main__":
    given = sys.argv[1:]
    sizes = [] if "--quick" in given else ["--long"]
    cold = [] if probes.drop_caches() else ["--drop-caches"]
    tidefs(["bench", "--compare", tempfile.gettempdir(), *sizes, *cold, *given], "tidefs")
