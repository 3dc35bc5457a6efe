"""Counts the usage of the cluster and of each volume, and compares it with the stored counters."""

from collections import Counter
from collections.abc import Iterator

from ....fs.ids import ROOT
from ..entries import CorrectCounts, RaiseNumbers, UsageChange
from ..tables.catalog import Tables
from ..tables.inode import Inode
from .finding import Finding


class Usage:
    """The usage counted so far."""

    def __init__(self) -> None:
        self.chunks = 0
        self.inode_max = 0
        self.handle_max = 0
        self._inodes: Counter[int] = Counter()
        self._stored: Counter[int] = Counter()

    def add(self, inode: Inode) -> None:
        """Count an inode."""
        self._inodes[inode.volume] += 1
        self._stored[inode.volume] += inode.stored_bytes
        self.inode_max = inode.number

    def compare(self, tables: Tables) -> Iterator[Finding]:
        """Compare with the stored counters. One finding covers all wrong usage counters."""
        totals, reasons = tables.totals, []
        inodes, stored = self._inodes.total(), self._stored.total()
        expected = {
            "inodes": inodes,
            "stored_bytes": stored,
            "chunks": self.chunks,
            "mounted_inodes": inodes - self._inodes[ROOT],
            "mounted_bytes": stored - self._stored[ROOT],
        }
        missing = {name: number - getattr(totals, name) for name, number in expected.items()}
        for name, number in missing.items():
            if number:
                reasons.append(f"{getattr(totals, name)} {name} instead of {expected[name]}")
        volumes = []
        for volume in tables.volumes.all():
            used = self._inodes[volume.root], self._stored[volume.root]
            if volume.root != ROOT and (volume.inodes, volume.stored_bytes) != used:
                more = used[0] - volume.inodes, used[1] - volume.stored_bytes
                volumes.append(UsageChange(volume.root, *more))
                reasons.append(
                    f"{volume.inodes} inodes and {volume.stored_bytes} bytes in volume"
                    f" {volume.name} instead of {used[0]} and {used[1]}"
                )
        if reasons:
            repair = CorrectCounts(**missing, volumes=volumes)
            yield Finding("counters", f"there are {'; '.join(reasons)}", (repair,))
        if totals.next_inode <= self.inode_max or totals.next_handle <= self.handle_max:
            reason = (
                f"inode {totals.next_inode} and chunk {totals.next_handle} are issued next, but"
                f" those up to {self.inode_max} and {self.handle_max} are in use"
            )
            raised = RaiseNumbers(self.inode_max + 1, self.handle_max + 1)
            yield Finding("counters", reason, (raised,))
