"""A pause of the leader does not count as silence of its peers."""

from tidefs.metaserver.replication.pause_aware_clock import PauseAwareClock
from tidefs.metaserver.sessions.session_leases import SessionLeases

S = 10**9


class Clock:
    """A pause-aware clock, and the real one that it reads."""

    def __init__(self, now_ns: int) -> None:
        self._real_ns = now_ns
        self._clock = PauseAwareClock(self, 2 * S)

    def monotonic_ns(self) -> int:
        return self._real_ns

    def read(self, real_ns: int) -> int:
        """Return the pause-aware time when the real clock shows ``real_ns``."""
        self._real_ns = real_ns
        return self._clock.now_ns()


def test_clock_advances_normally_when_read_often() -> None:
    clock = Clock(100 * S)
    assert [clock.read((100 + n) * S) for n in range(5)] == [(100 + n) * S for n in range(5)]


def test_pause_advances_the_clock_by_a_bounded_amount() -> None:
    clock = Clock(0)
    assert clock.read(1 * S) == 1 * S
    assert clock.read(61 * S) == 3 * S
    assert clock.read(62 * S) == 4 * S


def test_clock_never_goes_backwards() -> None:
    clock = Clock(10 * S)
    assert clock.read(9 * S) == 10 * S
    assert clock.read(11 * S) == 11 * S


def test_a_session_survives_a_pause_of_the_leader_and_not_its_own_silence() -> None:
    leases, clock = SessionLeases(12_000), Clock(0)
    leases.renew(7, clock.read(0))
    assert leases.expire(clock.read(60 * S)) == []
    leases.renew(7, clock.read(60 * S))
    ended = [leases.expire(clock.read(second * S)) for second in range(61, 75)]
    assert [7] in ended
