"""A cluster on one machine whose chunkservers are in racks that can be switched off and on."""

import contextlib
import json
import os
import signal
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.cluster_file import read, write
from tidefs.deploy.local_cluster.processes import wait_for_end
from tidefs.fs.messages.hello import CHUNKSERVER

ENDS_MS = 10_000


class Racks:
    """The chunkservers of a cluster in a directory; ``command`` runs ``tidefs``."""

    def __init__(self, directory: Path, command) -> None:
        self.directory = directory
        self._command = command

    def build(self, racks: Sequence[str], metaservers: int = 1, **settings: str) -> None:
        """Create the cluster with one chunkserver per item of ``racks``, configured by
        ``settings``."""
        shape = ["--metaservers", metaservers, "--chunkservers", len(racks), "--replicas", 3]
        self._command("up", self.directory, *shape)
        self._command("down", self.directory)
        file = read(self.directory)
        for member, rack in zip(file.of(CHUNKSERVER), racks, strict=True):
            member.labels.append(f"rack={rack}")
        file.chunkserver.update(settings)
        write(self.directory, file)
        self._command("up", self.directory)

    def of_members(self) -> dict[str, str]:
        """The rack of each chunkserver, by name."""
        return {one.name: one.labels[0] for one in read(self.directory).of(CHUNKSERVER)}

    def switch_off(self, rack: str) -> None:
        """kill -9 all servers of a rack at the same time."""
        running = open_cluster(self.directory).running()
        pids = [
            running[name] for name, label in self.of_members().items() if label == f"rack={rack}"
        ]
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        for pid in pids:
            wait_for_end([pid], ENDS_MS)

    def switch_on(self) -> None:
        """Start the servers that are not running."""
        self._command("up", self.directory)

    def copies(self) -> dict[str, list[str]]:
        """Return the racks of the replicas of each chunk, as found on the disks."""
        found = defaultdict(list)
        for name, label in self.of_members().items():
            for path in (self.directory / name / "data" / "chunks").glob("*/*"):
                found[path.name].append(label)
        return found

    def have_three_copies_without(self, rack: str) -> bool:
        """Return whether the replicas that were lost with a rack have been replaced."""
        found = self.copies().values()
        return all(sum(label != f"rack={rack}" for label in labels) >= 3 for labels in found)

    def status(self) -> dict[str, object]:
        """``tidefs status --json``."""
        return json.loads(self._command("status", self.directory, "--json", check=False).stdout)

    def are_apart(self, only: set[str] | None = None) -> bool:
        """Return whether each chunk has three replicas in distinct racks, with no problem
        reported."""
        status = self.status()
        copies = {name: racks for name, racks in self.copies().items() if not only or name in only}
        return (
            bool(copies)
            and all(len(racks) == len(set(racks)) == 3 for racks in copies.values())
            and not status["problems"]
        )

    def chunks_on(self, name: str) -> int:
        """How many chunks a server has."""
        with contextlib.suppress(StopIteration):
            listed = json.loads(
                self._command("chunkserver", "list", self.directory, "--json").stdout
            )
            return next(one["chunks"] for one in listed["chunkservers"] if one["name"] == name)
        return 0
