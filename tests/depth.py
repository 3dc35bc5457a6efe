"""The depth of randomised tests: ``make test DEPTH=10`` runs ten times as many cases."""

import os

DEPTH = float(os.environ.get("DEPTH", "1"))


def deep(count: int) -> int:
    """Scale ``count``, the number of random cases in a quick run, by DEPTH."""
    return max(1, round(count * DEPTH))
