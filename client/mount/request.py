"""What the process of a mount is asked to do."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from ...fs.discovery.members import Readdress
from ...fs.discovery.members_file import MembersFile
from ...fs.ids import ROOT
from ...fs.messages.access import OWNER
from ...fs.messages.referrals import Contact, Location
from ..options import MountOptions
from ..wholefile.cache_dir import directory_of


class TakenOver(NamedTuple):
    """The result of a takeover. ``pid`` is the predecessor's, in its own pid namespace."""

    pid: int
    pause_ms: int
    options: MountOptions
    warning: str


class Takeover(NamedTuple):
    """How to take over an existing mount."""

    given: frozenset[str]
    """The fields of the options that the user has set. The others are inherited."""
    is_detached: bool
    """Whether this process runs in the background, so that it replaces the predecessor as the main
    process of a service."""
    report: Callable[[TakenOver], None]
    """Called when the mount is usable again."""


class Route(NamedTuple):
    """How this user reaches a member cluster. The fields are as in ``MountRequest``."""

    addresses: Sequence[str]
    name: str = ""
    identity: Path | None = None
    memory: MembersFile | None = None
    access: int = OWNER
    is_read_only: bool = False


class Resolver(Protocol):
    """Knows this user's cluster directories and identities. ``volume`` is for remedies: the name of
    the linked volume, if it is known."""

    def route(self, contact: Contact, volume: str) -> Route:
        """Blocks. Raises TideError; ACCESS_DENIED has the remedy."""
        ...

    def lacks_access(self, contact: Contact, volume: str) -> str:
        """The cause and the remedy if the servers refuse this user."""
        ...


class MountRequest(NamedTuple):
    """What to mount where. ``name`` appears in the mount table."""

    addresses: Sequence[str]
    point: str
    name: str
    options: MountOptions = MountOptions()
    readdress: Readdress | None = None
    """Returns the current ``addresses``, if they can change."""
    root: int = ROOT
    """The inode at the mount point; for a snapshot, the highest directory that may be used."""
    identity: Path | None = None
    """The directory with the TLS identity for the servers. None: the user's own identity, if
    any."""
    memory: MembersFile | None = None
    """The member addresses that this machine has stored."""
    takeover: Takeover | None = None
    """None: create a new mount."""
    words: tuple[str, ...] = ()
    """The ``-o`` options as they were given, for the status file."""
    access: int = OWNER
    """The access number that ``identity`` had when this process started."""
    source: str = ""
    """The source for the mount table, if it must be the text that mount(8) was given."""
    resolver: Resolver | None = None
    """None: referrals are not followed."""
    location: Location | None = None
    """Set if a referral has led to the mounted volume. Only its cluster is accepted."""
    trace_path: str = ""
    """The new file for `call_recorder.py`; empty: the calls are not recorded."""

    @property
    def offline_directory(self) -> str:
        """The cache directory of a client that can work offline."""
        return directory_of(self.options.cache_directory, self.point, works_offline=True)
