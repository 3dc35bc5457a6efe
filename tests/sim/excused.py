"""The excuses that only the simulator has. ``docs/design/simulator.md`` lists them. The others are
in ``deploy/stress/checkers/excused.py``. Pure."""

from tidefs.deploy.stress.checkers.excuses import Excuse

# --- results that the manual allows --------------------------------------------------------------

LACK_OF_SPACE = Excuse(
    "no-space",
    "a call fails because a disk or its volume is full",
    "reference/guarantees.md#errors",
)
DAMAGED_REPLICA = Excuse(
    "damaged-replica",
    "a direct read of the replica with a flipped bit fails",
    "reference/guarantees.md#file-data",
)
INTERRUPTED_SAVE = Excuse(
    "interrupted-save",
    "a crash or a failed call leaves the files of a save as they were at that step",
    "reference/guarantees.md#write-back",
)
RETAINED_CHANGE = Excuse(
    "retained-change",
    "a change that met a full volume or a crash is listed as a conflict, and stays in the cache",
    "reference/offline.md#conflicts",
)

# --- bugs of TideFS ------------------------------------------------------------------------------

OWN_CONFLICT = Excuse(
    "own-conflict",
    "a coda mount that lost power before it recorded a reply takes its change for another's",
    "reference/offline.md#conflicts",
    "tests/known_bugs/test_power_loss.py::test_a_mount_has_no_conflict_with_itself",
)
SPLIT_SAVE = Excuse(
    "split-save",
    "the servers apply the start of a save and refuse its end, so the file is missing or empty",
    "reference/offline.md#saves",
    "tests/known_bugs/test_reintegration.py::test_a_refused_save_leaves_the_old_contents",
)
