"""A change whose reply was lost is applied again without harm."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.reintegration import sender
from tidefs.client.coda.reintegration.channel import Ledger
from tidefs.tests.client.reintegration.merge_table import ROWS, play


@pytest.fixture(autouse=True)
def one_by_one(monkeypatch):
    monkeypatch.setattr(sender, "UNITS_MAX", 1)


class Interruption:
    """Stalls a reintegration after it applies a given change, before the journal records that
    change."""

    def __init__(self, monkeypatch):
        self.left = 0
        self.is_there = trio.Event()
        record = Ledger.record

        async def interrupted(*arguments):
            self.left -= 1
            if not self.left:
                self.is_there.set()
                await trio.sleep_forever()
            await record(*arguments)

        monkeypatch.setattr(Ledger, "record", interrupted)


CASES = [(row.cases[at], at) for row in ROWS for at in {0, len(row.cases) - 1}]


@pytest.mark.parametrize("case", [case for case, _ in CASES], ids=lambda case: case.name)
async def test_killed_after_each_change(autojump_clock, two, case, monkeypatch):
    interruption = Interruption(monkeypatch)
    step, is_met = 1, True
    while is_met:
        async with two() as (first, second):
            await play(first, case.before)
            for machine in (first, second):
                await machine.leave()
            await play(first, case.other)
            await play(second, case.one)
            await first.come_back()
            interruption.left, interruption.is_there = step, trio.Event()
            second.servers.connectivity.order = Order.NONE
            with trio.move_on_after(5):
                await interruption.is_there.wait()
            is_met = interruption.is_there.is_set()
            if is_met:
                second.kill()
                await second.start()
            await second.come_back()
            expected = {
                path.replace("WHO", second.name): data for path, data in case.after[1].items()
            }
            assert await second.tree() == expected, step
            assert await first.tree() == expected, step
            kinds = [one.kind for one in second.conflicts()]
            if case.name == "anew, anew":  # the old file is deleted without a trace
                kinds = [kind.replace("name/name", "update/update") for kind in kinds]
            assert tuple(kinds) == case.kinds[1], step
        step += 1
    assert step > 2
