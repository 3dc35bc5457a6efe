"""The request router of a member: which component answers, and after which leadership check."""

import types

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta, raft
from tidefs.fs.messages.hello import Hello
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.metaserver.config import MetaserverConfig
from tidefs.metaserver.raft.contract import Role
from tidefs.metaserver.service.monitoring.monitor import Monitor
from tidefs.metaserver.service.router import Router


class FakeDriver:
    def __init__(self, state):
        self.state = state
        self.core = types.SimpleNamespace(role=Role.LEADER, leader=1)
        self.term = 7
        self.lease = True
        self.is_upgrading = False
        self.confirmed = 0
        self.on_confirm = lambda: None

    def has_lease(self, term):
        return self.lease and self.term == term

    async def confirm(self):
        self.confirmed += 1
        self.on_confirm()

    def deliver(self, envelope):
        self.delivered = envelope


class FakeTerm:
    """A term that only records the requests it serves."""

    def __init__(self):
        self.number = 7
        self.service = types.SimpleNamespace(handle=self._handle, disconnected=lambda peer: None)
        self.handled = []

    def _handle(self, incoming):
        self.handled.append(incoming.request)

    def during(self, answering):
        return answering


class FakeIncoming:
    def __init__(self, request, role="client"):
        self.request = request
        self.peer = types.SimpleNamespace(
            remote=Hello(1, 1, "c", role, 2), principal=None, name="c"
        )
        self.replies = []

    def reply(self, message, payload=()):
        self.replies.append(message)


class FakeView:
    server = 1

    def host_of(self, server):
        return f"host{server}"


class FakeGroup:
    def received(self, incoming):
        return ("envelope", incoming.request)

    def greeted(self, incoming):
        pass

    answer_version = greeted


class FakeReceiver:
    def handle(self, incoming):
        incoming.reply("piece")


@pytest.fixture
def driver(cluster):
    return FakeDriver(cluster.state)


@pytest.fixture
def router(driver):
    config = MetaserverConfig(cluster="c", server=1, data="data", listen=[])
    ports = Ports(RealClock(), None, None, None)
    monitor = Monitor(config, ports, driver, FakeView())
    return Router(
        driver,
        FakeGroup(),
        FakeReceiver(),
        FakeView(),
        ports,
        monitor=monitor,
        stopping=trio.Event(),
    )


GET = meta.GetAttributes(1)


def test_with_a_lease_the_leader_answers_at_once(router, driver):
    term = FakeTerm()
    router.begin_term(term)
    assert router.handle(FakeIncoming(GET)) is None
    assert term.handled == [GET]
    assert not driver.confirmed


async def test_without_a_lease_the_leader_first_confirms_its_leadership(router, driver):
    term, driver.lease = FakeTerm(), False
    router.begin_term(term)
    later = router.handle(FakeIncoming(GET))
    assert not term.handled
    await later
    assert driver.confirmed == 1
    assert term.handled == [GET]


async def test_leader_deposed_during_confirmation_does_not_answer(router, driver):
    term, driver.lease = FakeTerm(), False
    router.begin_term(term)

    def depose():
        driver.core.role, driver.core.leader = Role.FOLLOWER, 3
        driver.term = 8

    driver.on_confirm = depose
    with pytest.raises(TideError) as caught:
        await router.handle(FakeIncoming(GET))
    assert caught.value.code is Code.NOT_LEADER
    assert "0000000000000003 on host3 does" in caught.value.detail
    assert not term.handled


async def test_the_next_term_does_not_answer_for_the_one_before(router, driver):
    term, driver.lease = FakeTerm(), False
    router.begin_term(term)

    def lead_again():
        driver.term = 9

    driver.on_confirm = lead_again
    with pytest.raises(TideError) as caught:
        await router.handle(FakeIncoming(GET))
    assert caught.value.code is Code.UNAVAILABLE
    assert not term.handled


async def test_follower_reads_the_state_that_is_current_after_confirmation(
    router, driver, new_cluster
):
    driver.core.role = Role.FOLLOWER
    newer = new_cluster()
    newer.apply(meta.MakeDirectory(1, b"new", 0o755, 1, 2))

    def install():
        driver.state = newer.state

    driver.on_confirm = install
    incoming = FakeIncoming(meta.Lookup(1, b"new"))
    await router.handle(incoming)
    assert driver.confirmed == 1
    assert len(incoming.replies) == 1


@pytest.mark.parametrize(
    ("role", "leader", "code", "words"),
    [
        (Role.FOLLOWER, 3, Code.NOT_LEADER, "does not lead, metaserver 0000000000000003 on host3"),
        (Role.CANDIDATE, 0, Code.NOT_LEADER, "does not know who does"),
        (Role.LEADER, 1, Code.UNAVAILABLE, "has just been elected"),
    ],
)
@pytest.mark.parametrize(
    "request_", [meta.GetStatus(), raft.ChangeMembers([], []), meta.KeepAlive(1)], ids=repr
)
def test_other_requests_are_refused_with_a_reason(
    router, driver, role, leader, code, words, request_
):
    driver.core.role, driver.core.leader = role, leader
    with pytest.raises(TideError) as caught:
        router.handle(FakeIncoming(request_))
    assert caught.value.code is code
    assert words in caught.value.detail


def test_notices_go_to_consensus_in_any_role(router, driver):
    notice = raft.Heartbeat(1, 0, 1)
    router.handle(FakeIncoming(notice, "metaserver"))
    assert driver.delivered == ("envelope", notice)


def test_snapshots_go_to_the_receiver(router):
    incoming = FakeIncoming(raft.OfferSnapshot(1, 1, 1, 1), "metaserver")
    router.handle(incoming)
    assert incoming.replies == ["piece"]
