"""The configuration file of a chunkserver."""

from ..fs.errors import Code, TideError
from ..fs.labels import check_labels
from ..fs.log import LEVELS
from ..fs.messages.disks import DISKS_MAX
from ..fs.metrics.address import FORMS, is_metrics_address
from ..fs.process.config import Config, Size
from .storage.journal_format import RECORD_MAX_BYTES
from .storage.store import SEGMENT_BYTES


class ChunkserverConfig(Config, frozen=True, kw_only=True):
    """The configuration of one chunkserver. Keys with a default are optional."""

    cluster: str
    """The id of the cluster. It must be the same on all servers."""
    server: int
    """The id of this chunkserver: a number from 1 to 2^63 - 1 that is unique in the cluster."""
    data: str
    """The data directory, which is the chunkserver's first disk. An empty directory is formatted at
    the first start, and later only by ``--format``."""
    listen: list[str]
    """The addresses on which the chunkserver accepts connections: ``tcp:HOST:PORT`` or
    ``unix:/PATH``. Port 0 selects a free port."""
    metaservers: list[str]
    """The addresses of one or more metaservers. The chunkserver obtains the addresses of the
    remaining metaservers from any one of them."""
    host: str = ""
    """The name of this machine. Replicas are spread over chunkservers with different names. A
    process uses the ``unix:`` addresses of this chunkserver only if its own host name is the
    same."""
    capacity: Size | None = None
    """The maximum space that the chunkserver uses on each disk. By default it uses the whole
    disk."""
    disks: tuple[str, ...] = ()
    """The absolute paths of additional directories for replicas, besides ``data``: one for each
    disk."""
    disk_table: str = ""
    """The path of the file in which the chunkserver lists its disks. Store the file outside these
    disks, so that the chunkserver can start after any of them has failed. The default is the path
    of the configuration file with the suffix ``.disks`` in place of ``.toml``."""
    labels: tuple[str, ...] = ()
    """A list of ``KEY=VALUE`` labels, such as ``["rack=a"]``. The label that the metaservers' key
    ``domain_label`` selects is the failure domain of this chunkserver."""
    log_level: str = "info"
    """The lowest severity that is logged: ``debug``, ``info``, ``warning`` or ``error``."""
    metrics: str = ""
    """The address of the HTTP endpoint for Prometheus: ``HOST:PORT``, or ``PORT`` for 127.0.0.1.
    Empty disables the endpoint."""
    readiness: str = ""
    """The address of the HTTP endpoint for readiness probes, in the form of ``metrics``.
    ``GET /ready`` returns 200 while this chunkserver is registered with the leader and has reported
    all its replicas, and otherwise 503. Empty disables the endpoint."""
    identity: str = ""
    """The directory that holds the server's ``certificate.pem`` and ``key.pem``. If set, all TCP
    connections use mutual TLS."""
    access: str = ""
    """The directory that holds ``authority.pem``, the certificate of the cluster's authority. The
    default is the ``identity`` directory. Requires ``identity``."""
    ready_file: str = ""
    """A file to which the chunkserver writes its process id, addresses, release and protocol
    version, as JSON, once it accepts connections. Empty: no file is written."""
    journal_segment: Size = Size(SEGMENT_BYTES)
    """The size of one file of the chunkserver's write-ahead journal. It must exceed the largest
    journal record, which is about 4,105 KiB."""
    scrub: Size | None = None
    """A fixed number of bytes per second that the chunkserver reads from each disk in the
    background to verify checksums; 0 disables this verification. By default the rate yields to
    clients, and completes a pass within 30 days."""

    def check(self, name: str) -> None:
        """Validate the values. Raises BAD_CONFIG, which names the file ``name``, the key and the
        fault."""
        for key, good, reason in (
            ("cluster", bool(self.cluster), "must be the id of the cluster"),
            ("server", 0 < self.server < 1 << 63, "must be between 1 and 2^63 - 1"),
            ("data", bool(self.data), "must name a directory"),
            ("disks", all(path.startswith("/") for path in self.disks), "must be absolute paths"),
            ("disks", len(self.disks) < DISKS_MAX, f"must be fewer than {DISKS_MAX}"),
            ("listen", bool(self.listen), "must name an address, such as tcp:127.0.0.1:0"),
            ("metaservers", bool(self.metaservers), "must name the address of a metaserver"),
            ("metrics", not self.metrics or is_metrics_address(self.metrics), FORMS),
            ("readiness", not self.readiness or is_metrics_address(self.readiness), FORMS),
            ("log_level", self.log_level in LEVELS, f"must be one of {', '.join(LEVELS)}"),
            ("access", bool(self.identity) or not self.access, "requires the key identity"),
            (
                "journal_segment",
                self.journal_segment > RECORD_MAX_BYTES,
                f"must be more than {RECORD_MAX_BYTES} bytes, the largest record",
            ),
        ):
            if not good:
                raise TideError(Code.BAD_CONFIG, f"{name}: {key} {reason}")
        try:
            check_labels(self.labels)
        except TideError as error:
            raise TideError(Code.BAD_CONFIG, f"{name}: labels: {error.detail}") from None
