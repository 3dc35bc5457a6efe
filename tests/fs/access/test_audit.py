"""The audit log records each caller and request, and is rate-limited."""

from types import SimpleNamespace

import pytest
from tidefs.fs.access.audit import LINES_PER_MINUTE, Audit
from tidefs.fs.messages.access import Enrol, RemoveAccess

PEER = SimpleNamespace(name="client at tcp:10.0.0.7:5")


class Clock:
    now_s = 1_000

    def monotonic_ns(self):
        return self.now_s * 10**9


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def audit(clock, caplog):
    caplog.set_level("INFO")
    return Audit(clock)


def test_a_line_has_identity_address_and_request_but_no_secrets(audit, caplog):
    audit.requested(PEER, "laptop", Enrol(b"the secret", b"a key"))
    audit.refused(PEER, "laptop", RemoveAccess("a\nb"), "not allowed")
    assert caplog.messages == [
        "audit: laptop, client at tcp:10.0.0.7:5: asks for Enrol(host='')",
        "audit: laptop, client at tcp:10.0.0.7:5: may not do RemoveAccess(name='a\\nb'):"
        " not allowed",
    ]


def test_lines_are_rate_limited_per_machine(audit, clock, caplog):
    for _ in range(LINES_PER_MINUTE + 5):
        audit.refused(PEER, "laptop", RemoveAccess("x"), "no")
    audit.refused(PEER, "office", RemoveAccess("x"), "no")
    assert len(caplog.messages) == LINES_PER_MINUTE + 1
    clock.now_s += 60
    audit.refused(PEER, "laptop", RemoveAccess("x"), "no")
    assert "laptop: 5 lines are left out" in caplog.messages[-2]
