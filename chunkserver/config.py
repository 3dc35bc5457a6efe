"""The configuration file of a chunkserver."""

from ..fs.errors import Code, TideError
from ..fs.labels import check_labels
from ..fs.limits import MIB
from ..fs.log import LEVELS
from ..fs.messages.disks import DISKS_MAX
from ..fs.metrics.address import FORMS, is_metrics_address
from ..fs.process.config import Config, Size
from .storage.journal_format import RECORD_MAX_BYTES
from .storage.store import SEGMENT_BYTES


class ChunkserverConfig(Config, frozen=True, kw_only=True):
    """The keys of the file. Those with a default are optional."""

    cluster: str
    server: int
    data: str
    listen: list[str]
    metaservers: list[str]
    host: str = ""
    """The name of this machine: processes on it connect by the ``unix:`` addresses."""
    capacity: Size | None = None
    """The largest part of each disk that the server uses; without it, the whole disk."""
    disks: tuple[str, ...] = ()
    """Further directories for chunks, beside ``data``."""
    disk_table: str = ""
    """A file outside the disks that lists them; by default beside the configuration file."""
    labels: tuple[str, ...] = ()
    """What it may fail together with, such as ``rack=a`` (`fs/labels.py`)."""
    log_level: str = "info"
    metrics: str = ""
    """The address of the HTTP endpoint for Prometheus; empty: there is none."""
    identity: str = ""
    """A directory with ``certificate.pem`` and ``key.pem``: then TCP is used under TLS only."""
    access: str = ""
    """The directory with the authority (`fs/access/authority_files.py`), if that is another one."""
    ready_file: str = ""
    journal_segment: Size = Size(SEGMENT_BYTES)
    scrub: Size = Size(4 * MIB)
    """How many bytes a second the background check reads; 0 switches it off."""

    def check(self, name: str) -> None:
        """Check the values. BAD_CONFIG names the file ``name``, the key and what is wrong."""
        for key, good, why in (
            ("cluster", bool(self.cluster), "must be the id of the cluster"),
            ("server", 0 < self.server < 1 << 63, "must be between 1 and 2^63 - 1"),
            ("data", bool(self.data), "must name a folder"),
            ("disks", all(one.startswith("/") for one in self.disks), "must be absolute paths"),
            ("disks", len(self.disks) < DISKS_MAX, f"must be fewer than {DISKS_MAX}"),
            ("listen", bool(self.listen), "must name an address, such as tcp:127.0.0.1:0"),
            ("metaservers", bool(self.metaservers), "must name the address of a metaserver"),
            ("metrics", not self.metrics or is_metrics_address(self.metrics), FORMS),
            ("log_level", self.log_level in LEVELS, f"must be one of {', '.join(LEVELS)}"),
            ("access", bool(self.identity) or not self.access, "goes with identity"),
            (
                "journal_segment",
                self.journal_segment > RECORD_MAX_BYTES,
                f"must be more than {RECORD_MAX_BYTES} bytes, the largest record",
            ),
        ):
            if not good:
                raise TideError(Code.BAD_CONFIG, f"{name}: {key} {why}")
        try:
            check_labels(self.labels)
        except TideError as error:
            raise TideError(Code.BAD_CONFIG, f"{name}: labels: {error.detail}") from None
