"""The report of ``tidefs fsck``, as ``--json`` prints it."""

import msgspec

from ..exits import Exit

STATE = "state"
COPIES = "copies"
BYTES = "bytes"


class Finding(msgspec.Struct):
    """Something that is wrong. ``part``: state, copies or bytes. ``count``: for bytes, how many
    blocks are damaged. ``repaired``: it was wrong, and is right by now."""

    part: str
    thing: str
    reason: str
    remedy: str
    count: int = 1
    repaired: bool = False

    def sentence(self) -> str:
        """For people."""
        words = f"{self.thing}: {self.reason}"
        return f"{words}; repaired" if self.repaired else f"{words}. {self.remedy}"


class Skipped(msgspec.Struct):
    """Something that could not be looked at."""

    thing: str
    reason: str

    def sentence(self) -> str:
        """For people."""
        return f"{self.thing}: {self.reason}"


class Report(msgspec.Struct):
    """``healthy``: everything was looked at, and is right. ``records`` of the metadata, ``chunks``
    and, with ``--read``, ``read_bytes`` of all copies were looked at."""

    source: str
    healthy: bool = False
    findings: list[Finding] = []
    skipped: list[Skipped] = []
    records: int = 0
    chunks: int = 0
    read_bytes: int = 0
    damaged_blocks: int = 0
    repaired_blocks: int = 0

    def close(self) -> Exit:
        """Fill in the sums; the exit code."""
        blocks = [one for one in self.findings if one.part == BYTES]
        self.damaged_blocks = sum(one.count for one in blocks)
        self.repaired_blocks = sum(one.count for one in blocks if one.repaired)
        self.healthy = not self.skipped and all(one.repaired for one in self.findings)
        if not all(one.repaired for one in self.findings):
            return Exit.WRONG
        return Exit.PARTLY if self.skipped else Exit.OK
