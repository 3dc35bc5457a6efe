"""Runs the same calls on the API and on the kernel, and compares the results."""

import pickle
import subprocess
import sys

from tidefs.tests.api.random_calls import run_calls

CALLS = 1_000
IN_CHROOT = """
import itertools, os, pickle, sys
from tidefs.tests.api.random_calls import Kernel, draw_calls, run_calls
given = pickle.load(sys.stdin.buffer)
os.chroot(sys.argv[1])
os.chdir("/")
running, recorded = itertools.tee(given if isinstance(given, list) else draw_calls(*given))
outcomes = run_calls(Kernel(), running)
pickle.dump((list(recorded), outcomes), sys.stdout.buffer)
"""


def compare(fs, directory, calls):
    """The kernel runs the calls after chroot(2), so that it has the same root. ``calls`` is a
    list, or the arguments of ``draw_calls``."""
    directory.chmod(0o777)
    command = [sys.executable, "-c", IN_CHROOT, directory]
    done = subprocess.run(command, input=pickle.dumps(calls), stdout=subprocess.PIPE, check=True)
    calls, expected = pickle.loads(done.stdout)
    found = run_calls(fs, calls)
    for call, kernel, api in zip([*calls, "the tree"], expected, found, strict=True):
        assert api == kernel, call
    return found
