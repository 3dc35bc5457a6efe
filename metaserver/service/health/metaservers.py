"""Health of the metaservers: the group, duplicate ids, checkpoints and the migration."""

from collections.abc import Iterator

from ....fs.messages.health import WARNING, Alert, from_sentence
from ..leader import Leader
from ..server_list import group_of


def check_metaservers(leader: Leader) -> Iterator[Alert]:
    """The findings about the metaservers."""
    yield from group_of(leader).alerts()
    for sentence in leader.migration.problems():
        yield from_sentence("MIGRATION_PAUSED", WARNING, sentence)
    for cause in leader.view.duplicates():
        remedy = "stop the process whose directory is the copy; a new member needs its own id"
        yield Alert("DUPLICATE_ID", WARNING, cause, remedy)
    if cause := leader.view.storage_problem():
        remedy = "free space on the leader's disk, or repair the disk"
        yield Alert("CHECKPOINT_FAILED", WARNING, cause, remedy)
