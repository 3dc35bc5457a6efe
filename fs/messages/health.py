"""The results of health checks, as the leader reports them."""

from ..escapes import on_one_line
from .base import Message

ERROR = "error"
WARNING = "warning"
NOTICE = "notice"
SHOWN_MAX = 1_000
FREE_INODES = "delete files on that disk; `df -i` shows its inodes"


class Alert(Message):
    """One finding of a health check.

    ``name`` is the stable name of the check, such as ``CLOCK_SKEW``. ``severity``: ERROR (data is
    unavailable or lost) and WARNING (an administrator must act) make the cluster unhealthy; NOTICE
    does not. ``remedy`` is empty if no action is needed. ``servers``: those that are down.
    """

    name: str
    severity: str
    cause: str
    remedy: str
    servers: tuple[int, ...] = ()

    def sentence(self) -> str:
        """Cause and remedy in one line."""
        return f"{self.cause}: {self.remedy}" if self.remedy else self.cause


class Survival(Message):
    """How many machines the cluster can lose now, whichever they are.

    ``losses`` is the lowest of the others. After ``metadata_losses``, names and small files can
    still be read and changed; after ``chunk_losses``, every chunk has a replica; and after
    ``write_losses``, chunks can be written. All four are None until a new leader knows them.
    """

    machines: int
    machines_up: int
    losses: int | None
    metadata_losses: int | None
    chunk_losses: int | None
    write_losses: int | None


class RepairProgress(Message):
    """The recent rate of a re-replication. ``remaining_s`` is an estimate, and None if no copy
    has recently succeeded, or if the repair cannot finish."""

    chunks_per_s: float
    bytes_per_s: int
    remaining_s: int | None


class InternalErrors(Message):
    """How many internal errors a process has logged since its start. ``log``: the path of its log;
    empty if that is no file."""

    count: int
    log: str

    def alert(self, server: str) -> Alert:
        """The finding about a server."""
        return self._alert(server, "restart the server")

    def alert_of_client(self, host: str, pid: int) -> Alert:
        """The finding about the client of a mount. Its remedy is unique to the process."""
        cure = f"replace process {pid} with `tidefs mount --takeover`, or mount again"
        return self._alert(f"a mount on {_shown(host)}", cure)

    def _alert(self, who: str, cure: str) -> Alert:
        what = "an internal error" if self.count == 1 else f"{self.count} internal errors"
        log = _shown(self.log) or "its standard error output (under systemd, the journal)"
        remedy = f"report this bug with the traceback in {log}; then {cure}"
        return Alert("INTERNAL_ERROR", WARNING, f"{who} has had {what}", remedy)


def _shown(text: str) -> str:
    """Make a text from another machine safe for a terminal."""
    return on_one_line(text)[:SHOWN_MAX]


def from_sentence(name: str, severity: str, sentence: str, *, separator: str = ": ") -> Alert:
    """The alert for a message whose remedy follows its last ``separator``."""
    cause, _, remedy = sentence.rpartition(separator)
    return Alert(name, severity, cause, remedy) if cause else Alert(name, severity, sentence, "")
