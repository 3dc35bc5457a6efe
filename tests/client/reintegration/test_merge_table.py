"""Every row of the table of conflicts in docs/spec/offline.md, in both orders.

Two machines with the same files disconnect, change the files, and reconnect one after the other.
"""

from pathlib import Path

import pytest

from .merge_table import (
    ROWS,
    play,
)

FIRST, SECOND, BOTH = "first", "second", "both"


@pytest.mark.parametrize("order", [0, 1], ids=["one first", "other first"])
@pytest.mark.parametrize(
    "case", [case for row in ROWS for case in row.cases], ids=lambda case: case.name
)
async def test_a_row(autojump_clock, two, case, order):
    async with two() as machines:
        await play(machines[0], case.before)
        for machine in machines:
            await machine.leave()
        first, second = machines
        await play(first, (case.one, case.other)[order])
        await play(second, (case.other, case.one)[order])
        await first.come_back()
        await second.come_back()
        expected = {
            path.replace("WHO", second.name): data for path, data in case.after[order].items()
        }
        assert await first.tree() == expected
        assert await second.tree() == expected
        assert not first.conflicts()
        listed = second.conflicts()
        assert tuple(one.kind for one in listed) == case.kinds[order]
        for conflict in listed:
            assert conflict.detail
            assert not conflict.ours or conflict.ours in expected


def test_the_documentation_has_the_same_table():
    text = Path(__file__).parents[3].joinpath("docs/spec/offline.md").read_text()
    section = text.partition("\n## Conflicts\n")[2].partition("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("| ")]
    shown = [f"| {' | '.join(row[:4])} |" for row in ROWS]
    assert rows[1 : len(shown) + 1] == shown, "\n".join(shown)
