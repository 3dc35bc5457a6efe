"""The ``console`` blocks of the guide: their commands, and the output that they show.

A comment in the line before a block applies to that block. One that stands alone applies to the
rest of the page. These comments have a meaning:

- ``Needs several machines.``: ``test_cluster_examples.py`` runs the commands.
- ``Run by TEST.``: another test does.
- ``The output depends on timing.``: the commands must succeed, but may print anything.
"""

import re
from typing import NamedTuple

from tidefs.tests.docs.pages import text_of
from tidefs.tests.tidy.packages import ROOT

GUIDE = sorted(str(page.relative_to(ROOT)) for page in ROOT.glob("docs/guide/*.md"))
SEVERAL_MACHINES = "Needs several machines."
RUN_BY = re.compile(r"[Rr]un by `?(tests/[\w/]+\.py)")
TIMING = "The output depends on timing."

BLOCK = re.compile(r"^(?:<!-- ([^\n]*) -->\n)?```console\n(.*?)^```$", re.M | re.S)
PAGE_COMMENT = re.compile(r"^<!-- (.*) -->\n\n", re.M)
STEP = re.compile(r"^(\w*)\$ (.*)\n((?:(?!\w*\$ ).*\n)*)", re.M)
VARIABLE = re.compile(
    r"unix:\S+|\b[a-z2-7]{40}@|\b[0-9a-f]{16}\b|(leader|follower) +(-|[\d.]+ \w+)|[\d.]+( \w?i?B)?"
)


class Step(NamedTuple):
    """A command. ``host`` is the name in its prompt, if there is one."""

    host: str
    command: str
    shown: str
    comments: tuple[str, ...]

    def missing_from(self, output: str) -> list[str]:
        """The shown lines that the command has not printed, whatever their numbers and ids."""
        if TIMING in self.comments:
            return []
        printed = {masked(line) for line in output.splitlines()}
        return [line for line in self.shown.splitlines() if masked(line) not in printed]


def masked(line: str) -> str:
    return " ".join(VARIABLE.sub("#", line).replace("# files fetched", "# file fetched").split())


def steps_of(page: str) -> list[Step]:
    text = text_of(page)
    return [
        Step(host, command, shown, (*PAGE_COMMENT.findall(text[: block.start()]), block[1] or ""))
        for block in BLOCK.finditer(text)
        for host, command, shown in STEP.findall(block[2])
    ]


def runs_elsewhere(step: Step) -> bool:
    return SEVERAL_MACHINES in step.comments or any(map(RUN_BY.search, step.comments))
