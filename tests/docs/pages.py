"""The pages of the manual: their text, their prose and their anchors."""

import re
from functools import cache

from tidefs.tests.tidy.packages import ROOT

FENCE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)


@cache
def text_of(page: str) -> str:
    """A page as it stands."""
    return (ROOT / page).read_text()


@cache
def prose_of(page: str) -> str:
    """The same without blocks of commands and examples."""
    return FENCE.sub("", text_of(page))


def anchors_of(page: str) -> set[str]:
    """What GitHub calls the headings of a page: lower case, hyphens, no other punctuation."""
    headings = re.findall(r"^#+ (.+)$", prose_of(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
