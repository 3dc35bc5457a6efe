"""Runs ``tidefs stress`` in a process of its own."""

import json
import os
import subprocess
import sys

TIDEFS = [sys.executable, "-P", "-m", "tidefs.deploy"]


def stress(directory, *options, program=TIDEFS, build="", command="stress"):
    """Return the exit code and the JSON output. The logs are copied to ``directory``. ``build``: a
    directory that contains another package ``tidefs``."""
    done = subprocess.run(
        [*program, command, "--json", "--logs", directory / "logs", *options],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(build)},
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert done.stdout, f"the exit code is {done.returncode}"
    return done.returncode, json.loads(done.stdout)


def violations(result):
    """The checks that have failed."""
    return [check for check in result["checks"] if check["verdict"] == "violated"]
