"""The files of a testbed below its scratch directory."""

from pathlib import Path

LOG = "log"
"""The name of the log in the directory of a server or a client."""
MACHINE = "machine-"


class ScratchLayout:
    """The paths below ``scratch``, an absolute path without links."""

    def __init__(self, scratch: Path) -> None:
        self.scratch = scratch
        self.cluster = scratch / "cluster"
        """The directory of a temporary cluster."""
        self.clients = scratch / "clients"
        """For each mount, the working directory of its client, with the log and the cache.
        For each machine, the output of the commands that concern it."""
        self.cache_home = scratch / "cache"
        """Replaces ``~/.cache``, in which each mount would register its cache."""
        self.disk_cache = scratch / "disk-cache"
        self.disks = scratch / "disks"
        self.relay = self.clients / "relay"

    def point(self, mount: str) -> Path:
        """The mount point of a mount."""
        return self.scratch / mount

    def machine(self, number: int) -> Path:
        """The cluster directory of a machine that joins the temporary cluster."""
        return self.scratch / f"{MACHINE}{number}"

    def contains(self, path: str) -> bool:
        """Whether an absolute path is below the scratch directory."""
        return Path(path).is_relative_to(self.scratch)

    def processes(self) -> list[Path]:
        """The directories of the processes that have ``logs``."""
        return sorted({log.parent for log in self.logs()})

    def logs(self) -> list[Path]:
        """The logs of all clients, and of the servers of a temporary cluster."""
        tops = self.cluster, *self.scratch.glob(f"{MACHINE}*"), self.clients
        return [log for top in tops for log in top.glob(f"*/{LOG}*")]
