"""The excuses that only the simulator has. ``docs/design/simulator.md`` lists them. The others are
in ``deploy/fstest/stress/checkers/excused.py``. Does no I/O."""

from tidefs.deploy.fstest.stress.checkers.excuses import Excuse

LACK_OF_SPACE = Excuse(
    "no-space",
    "a call fails because a disk or its volume is full",
    "spec/guarantees.md#errors",
)
DAMAGED_REPLICA = Excuse(
    "damaged-replica",
    "a direct read of a replica fails whose file was damaged",
    "spec/guarantees.md#file-data",
)
FAILED_CACHE = Excuse(
    "failed-cache",
    "a call on a file fails after the disk of the file cache has failed a write-back of that file",
    "spec/mounts.md#a-failing-cache-disk",
)
INTERRUPTED_SAVE = Excuse(
    "interrupted-save",
    "a crash or a failed call leaves the files of a save as they were at that step",
    "spec/guarantees.md#write-back",
)
RETAINED_CHANGE = Excuse(
    "retained-change",
    "the data of a failed close, or of a crash, is listed as a conflict and stays in the cache",
    "spec/offline.md#conflicts",
)
