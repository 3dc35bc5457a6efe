"""Polling for the next request before the process sleeps."""

from tidefs.client.fuse.loop import BUSY_POLL_S, POLLS_SKIPPED_MAX, BusyPoll


class Device:
    """Each poll takes 1 us; a request arrives after ``after`` empty polls."""

    def __init__(self, after):
        self.after = after
        self.now_s = 0.0
        self.looks = 0
        self.since = 0

    def look(self):
        self.looks += 1
        self.now_s += 1e-6
        self.since += 1
        if self.since <= self.after:
            return 0
        self.since = 0
        return 7


def test_polling_catches_a_request_that_arrives_soon():
    device = Device(after=20)
    busy_poll = BusyPoll(lambda: device.now_s)
    assert [busy_poll.poll(device.look) for _ in range(100)] == [7] * 100


def test_unsuccessful_polling_backs_off_and_resumes():
    device = Device(after=1 << 60)
    busy_poll = BusyPoll(lambda: device.now_s)
    for _ in range(10_000):
        assert busy_poll.poll(device.look) == 0
    attempts = device.looks / (BUSY_POLL_S * 1e6)
    assert attempts < 2 * 10_000 / POLLS_SKIPPED_MAX + 20
    device.after = 20
    answers = [busy_poll.poll(device.look) for _ in range(POLLS_SKIPPED_MAX + 10)]
    assert answers[-9:] == [7] * 9


def test_polling_backs_off_on_a_contended_cpu():
    """Each poll finds a request, but takes longer than the polling time limit."""
    device = Device(after=0)
    now_s = 0.0

    def look():
        nonlocal now_s
        now_s += 1e-3
        return device.look()

    busy_poll = BusyPoll(lambda: now_s)
    answers = [busy_poll.poll(look) for _ in range(1_000)]
    assert answers.count(7) < 40
