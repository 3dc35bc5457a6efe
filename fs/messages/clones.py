"""What commands, mounts and the leader agree on about clones (method numbers 0x074.)."""

from .base import Message, method
from .meta import Compound, CompoundReply

UNFINISHED = b".being-cloned-"
"""The name prefix of a tree until it is complete, and of the temporary snapshot of its source."""
MARK_XATTR = b"user.tidefs-clone"
"""Proves that a clone has created a directory of such a name. The value is the inode of the
directory that gets a temporary snapshot, or 0."""
RELAY_XATTR = b"system.tidefs.clone."
"""A mount relays clones through these attributes: see `client/vfs/clone_relay.py`."""
PLACE_XATTR = RELAY_XATTR + b"place"


@method(0x0740)
class CloneAsUser(Compound):
    """Steps of a clone that a mount sends for one of its users, who has reached the directory
    ``top``. The leader checks that user's rights, besides those of the machine
    (`metaserver/service/clone_rights.py`)."""

    top: int
    uid: int
    groups: list[int]


class Place(Message):
    """The id of the cluster that has an inode, and the number of the inode there."""

    cluster: str
    inode: int


class RelayedSteps(Message):
    """The reply to relayed steps, with the relay's session at that moment."""

    session: int
    reply: CompoundReply
