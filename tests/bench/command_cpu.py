"""The CPU time of short commands, relative to another build.

    python tests/bench/command_cpu.py OTHER/.venv/bin/python [ROUNDS]

The builds take turns on one cluster, so that a change of the machine's speed affects both. The time
of ``mount`` excludes its client process.
"""

import os
import resource
import subprocess
import sys
import tempfile
from collections import defaultdict
from statistics import median

COMMANDS = ("mount fs mnt", "status fs", "ls --cluster fs /", "volume list fs", "umount mnt")


def cpu_s(python, command, directory):
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    words = [python, "-P", "-m", "tidefs.deploy", *command.split()]
    subprocess.run(words, cwd=directory, check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main(other, rounds=7):
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    own, others = defaultdict(list), defaultdict(list)
    with tempfile.TemporaryDirectory() as directory:
        os.environ["XDG_CACHE_HOME"] = f"{directory}/cache"
        os.mkdir(f"{directory}/mnt")
        try:
            cpu_s(sys.executable, "up fs --metaservers 1 --chunkservers 1", directory)
            for _ in range(int(rounds)):
                for python, times in (sys.executable, own), (os.path.abspath(other), others):
                    for command in COMMANDS:
                        times[command].append(cpu_s(python, command, directory))
        finally:
            if os.path.ismount(f"{directory}/mnt"):
                cpu_s(sys.executable, "umount mnt", directory)
            cpu_s(sys.executable, "down fs", directory)
    for command in COMMANDS:
        ratio = median(new / old for new, old in zip(own[command], others[command], strict=True))
        sys.stdout.write(
            f"{command:20}{median(own[command]):.2f} s; the other build:"
            f" {median(others[command]):.2f} s; median ratio: {ratio:.2f}\n"
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
