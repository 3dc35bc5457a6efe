"""What a change of a volume would destroy, from commands to the leader."""

from .base import Message, Request, method
from .volumes import Settings


class Amount(Message):
    """A number of things, and their stored bytes for one replica."""

    count: int = 0
    stored_bytes: int = 0


class VolumeLosses(Message):
    """The files and directories, the snapshots and the files in the trash that would be deleted.

    ``is_trash_bound``: ``trash`` is the whole trash, of which perhaps only a part would be purged.
    ``detached``: the names of the volumes that would lose their path. ``replicas``: the present and
    the lower replica count, if replicas of ``replicated_bytes`` would be deleted.
    """

    files: Amount = Amount()
    snapshots: Amount = Amount()
    trash: Amount = Amount()
    is_trash_bound: bool = False
    detached: tuple[str, ...] = ()
    replicas: tuple[int, int] | None = None
    replicated_bytes: int = 0


@method(0x0185)
class PreviewRemoval(Request[VolumeLosses]):
    """The losses of a ``RemoveVolume``, or its error."""

    root: int
    force: bool


@method(0x0186)
class PreviewSettings(Request[VolumeLosses]):
    """The losses of a ``SetVolume`` and, unless ``trash_s`` is None, a ``SetTrash``."""

    root: int
    settings: Settings
    trash_s: int | None
