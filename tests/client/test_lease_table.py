"""The lease table follows its documented transitions, and a late reply grants no lease."""

import pytest
from tidefs.client.leases import table as documented
from tidefs.client.leases.table import Generations, LeaseState, LeaseTable
from tidefs.fs.messages import leases, meta, prefetch

WITH_LEASE = {
    kind
    for module in (leases, meta, prefetch)
    for kind in vars(module).values()
    if "leased" in getattr(kind, "__struct_fields__", ())
}


def test_the_batch_replies_are_covered():
    assert {leases.Nodes, leases.Contents, prefetch.Listings, meta.EntryReply} <= WITH_LEASE


@pytest.mark.parametrize("kind", sorted(WITH_LEASE, key=str), ids=lambda kind: kind.__name__)
def test_a_late_reply_loses_its_lease(kind):
    reply = kind(**dict.fromkeys(kind.__struct_fields__) | {"leased": 7})
    generations = Generations()
    generations.end(6)
    assert generations.checked(reply, 0) is reply
    generations.end(7)
    assert generations.checked(reply, 0).leased is False


INODE = 5
EVENTS = {
    "granted": lambda table: table.granted(INODE, 3),
    "granted_write": lambda table: table.granted_write(INODE, 3),
    "forgotten": lambda table: table.forgotten(INODE),
    "recalled": lambda table: table.recalled(INODE, 3),
    "returned": lambda table: table.returned(INODE, 3, table.connection),
    "downgraded": lambda table: table.downgraded(()),
    "disconnected": LeaseTable.disconnected,
    "expired": LeaseTable.expired,
}
ROWS = {
    cells[1]: cells[2:-1]
    for line in documented.__doc__.splitlines()
    if len(cells := [cell.strip() for cell in line.split("|")]) > 1
}


def table_in(state, in_use):
    """The first events lead through all states."""
    table = LeaseTable(in_use.__contains__)
    for event in list(EVENTS.values())[: state.value]:
        event(table)
    assert table.state(INODE) is state
    return table


@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("is_in_use", [True, False])
def test_the_transitions_are_as_documented(event, is_in_use):
    for before, cell in zip(ROWS["event"], ROWS[event], strict=True):
        in_use = {INODE}
        table = table_in(LeaseState[before], in_use)
        if not is_in_use:
            in_use.clear()
        EVENTS[event](table)
        assert table.state(INODE).name == (cell or before).split("/")[0 if is_in_use else -1]


def test_a_recall_spares_a_later_lease():
    table = table_in(LeaseState.WRITE, {INODE})
    table.recalled(INODE, 2)
    assert table.number(INODE, since=3)
    assert not table.number(INODE, since=2)
