"""``costs.txt``: the test functions that exceed the quick tier's budget, with their seconds.

    python tests/costs.py JOURNAL

updates the table from the journal of a run of the full tier. The table is committed, so that the
quick tier has the same cases on every machine.
"""

import random
import sys
from collections import Counter
from pathlib import Path

from tidefs.tests import journal

TABLE = Path(__file__).with_suffix(".txt")
BUDGET_S = 0.7
"""For all cases of one function, on a worker that has half a processor."""


def function_of(case):
    """A node id of pytest without its parameters."""
    return case.partition("[")[0]


def read():
    """The seconds of each listed function."""
    return {name: float(cost) for name, cost in map(str.split, TABLE.read_text().splitlines())}


def affordable(cases, cost_s):
    """A fixed sample of a function's cases, which together cost ``cost_s``; it may be empty."""
    if cost_s <= BUDGET_S:
        return cases
    return random.Random(0).sample(cases, int(len(cases) * BUDGET_S / cost_s))


def update(results):
    """Replace the rows of the files that have run."""
    files = {result.case.partition("::")[0] for result in results}
    table = Counter()
    for name, cost_s in read().items():
        file = name.partition("::")[0]
        if file not in files and (TABLE.parents[1] / file).exists():
            table[name] = cost_s
    for result in results:
        if result.has_budget:
            table[function_of(result.case)] += result.seconds
    rows = [f"{name} {cost:.1f}\n" for name, cost in table.items() if round(cost, 1) > BUDGET_S]
    TABLE.write_text("".join(sorted(rows)))
    sys.stdout.write(f"{TABLE} lists {len(rows)} functions\n")


if __name__ == "__main__":
    update(journal.read(Path(sys.argv[1])))
