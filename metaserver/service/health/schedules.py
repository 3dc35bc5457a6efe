"""Health of the snapshot schedules."""

from collections.abc import Iterator

from ....fs.messages.health import WARNING, Alert, from_sentence
from ..leader import Leader


def check_schedules(leader: Leader) -> Iterator[Alert]:
    """Report the schedules that fail or are stalled."""
    return _of_schedules(leader, with_paths=True)


def count_schedules(leader: Leader) -> Iterator[Alert]:
    """Report only the number of schedules that fail or are stalled."""
    return _of_schedules(leader, with_paths=False)


def _of_schedules(leader: Leader, *, with_paths: bool) -> Iterator[Alert]:
    for sentence in leader.snapshot_scheduler.problems(with_paths=with_paths):
        yield from_sentence("SCHEDULE_STALLED", WARNING, sentence, separator="; ")
