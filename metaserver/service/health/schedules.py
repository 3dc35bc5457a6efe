"""Health of the snapshot schedules."""

from collections.abc import Iterator

from ....fs.messages.health import WARNING, Alert, from_sentence
from ..leader import Leader


def check(leader: Leader) -> Iterator[Alert]:
    """The schedules that fail or wait."""
    return _alerts(leader, with_paths=True)


def check_without_paths(leader: Leader) -> Iterator[Alert]:
    """The number of these schedules."""
    return _alerts(leader, with_paths=False)


def _alerts(leader: Leader, *, with_paths: bool) -> Iterator[Alert]:
    for sentence in leader.snapshot_keeper.problems(with_paths=with_paths):
        yield from_sentence("SCHEDULE_STALLED", WARNING, sentence, separator="; ")
