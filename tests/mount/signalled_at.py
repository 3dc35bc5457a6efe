"""Runs ``tidefs`` in a process that sends itself a signal at one step.

    python signalled_at.py SIGNAL before|after MODULE:CLASS.METHOD tidefs.deploy ARGUMENTS...

MODULE is relative to ``tidefs.client.mount.takeover``.
"""

import importlib
import inspect
import os
import runpy
import signal
import sys


def main():
    name, when, target = sys.argv[1:4]
    module, _, path = target.partition(":")
    owner = importlib.import_module(f"tidefs.client.mount.takeover.{module}")
    *owners, method = path.split(".")
    for one in owners:
        owner = getattr(owner, one)
    original = getattr(owner, method)

    def strike(now):
        if now == when:
            os.kill(os.getpid(), signal.Signals[name])

    def plain(*arguments, **options):
        strike("before")
        result = original(*arguments, **options)
        strike("after")
        return result

    async def waiting(*arguments, **options):
        strike("before")
        result = await original(*arguments, **options)
        strike("after")
        return result

    setattr(owner, method, waiting if inspect.iscoroutinefunction(original) else plain)
    sys.argv = sys.argv[4:]
    runpy.run_module(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
