"""Records the golden logs in ``logs/`` with the code of the releases: see README.md.

    python tests/released/record_logs.py [NAME...]

Nothing of the work tree is imported. ``log_histories.py`` runs under release 0.7, whose messages
and generator of hostile requests it uses, and sends each request to ``log_leader.py``.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
COMMITS = {
    "0.1": "a6bf3d9",
    "fe62501": "fe62501",  # the only commit here whose newest cluster version is 1
    "0.2": "1ea961c",
    "0.3": "81a080b9",
    "0.4": "2a7ae816",
    "0.5": "11a1efc6",
    "0.6": "e4339f67",
    "0.7": "16ed5c50",
}


def run_under_0_7(script):
    """Run a script of this directory. Its first argument is a directory that has the PYTHONPATH of
    each release, under the name of the release."""
    with tempfile.TemporaryDirectory() as top:
        for release, commit in COMMITS.items():
            archive = ["git", "archive", f"--prefix={release}/tidefs/", commit]
            tree = subprocess.check_output(archive, cwd=HERE.parents[1])
            subprocess.run(["tar", "-x", "-C", top], input=tree, check=True)
        settings = f"PYTHONPATH={top}/0.7", "PYTHONHASHSEED=0"
        command = "env", *settings, sys.executable, HERE / script, top, *sys.argv[1:]
        subprocess.run(command, check=True)


if __name__ == "__main__":
    run_under_0_7("log_histories.py")
