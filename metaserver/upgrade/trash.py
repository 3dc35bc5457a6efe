"""The trash of older cluster versions: hourly bins, and files that other users can read."""

from ...fs.attributes import Kind
from ...fs.codec import Buffer
from ...fs.messages.access import Access
from ...fs.messages.trash import ID_BYTES, Actor
from ...fs.snapshot_inodes import NUMBER_END, TRASH
from ..state.earlier.trash_bins import Bin, Bins
from ..state.effects import Context
from ..state.tables.dentries import Dentry
from ..state.tables.inode import Inode
from ..state.tables.trash import Trash
from ..state.tables.trash_records import HOUR_NS, Deleted
from ..state.tables.trash_tree import TrashTree
from .rules import Rules

BINS_MAX = NUMBER_END - TRASH - 1


class ReplayBins(Bins):
    def add(self, directory: Inode, name: bytes, dentry: Dentry, context: Context) -> None:
        """Like ``record_removal``, and add the name to the bin of the current hour."""
        now = self._bin(directory.volume, context)
        self.record_removal(directory, name, dentry, context, skipped=now.epoch if now else 0)
        if now is not None:
            if dentry.kind == Kind.DIRECTORY:
                self._preserve_directory(now.epoch, self._inodes.require(dentry.inode))
            self._preserve_directory(now.epoch, directory)
            self._add_name(now.epoch, directory.number, name, dentry, context)

    def _bin(self, volume: int, context: Context) -> Bin | None:
        """Return the bin of the current hour, creating it if necessary. None: no number is free,
        which the leader prevents, or a client has sent a time whose hour cannot be stored."""
        hour_ns = context.time_ns - context.time_ns % HOUR_NS
        if hour_ns < -(1 << 63):
            return None
        for trash_bin in reversed(self._bins):
            if (
                trash_bin.volume == volume
                and trash_bin.begun_ns == hour_ns
                and not trash_bin.removed
            ):
                return trash_bin
        if len(self._bins) >= BINS_MAX:
            return None
        taken = {trash_bin.number for trash_bin in self._bins}
        number = next(number for number in range(TRASH + 1, NUMBER_END) if number not in taken)
        created = Bin(context.log_index, number, volume, hour_ns)
        self._put(created)
        return created


class ReplayTrashTree(TrashTree):
    rules: Rules

    def shown_mode(self, inode: Inode, deleted: Deleted | None) -> int:
        if not self.rules.private_trash and (
            deleted is None
            or (deleted.permissions, deleted.data_version)
            == (self._permissions_of(inode), inode.data_version)
        ):
            return inode.mode
        return super().shown_mode(inode, deleted)

    def _first_deletion(self, inode: Inode, context: Context) -> Deleted:
        if self.rules.private_trash:
            return super()._first_deletion(inode, context)
        return Deleted(self._permissions_at_deletion(inode, context), inode.data_version)


class ReplayTrash(Trash):
    bins: ReplayBins
    rules: Rules

    def attested(self, payload: Buffer, machine: Access | None) -> Buffer:
        if self.rules.private_trash:
            return super().attested(payload, machine)
        return payload if len(payload) == ID_BYTES else b""

    def record_removal(
        self,
        directory: Inode,
        name: bytes,
        dentry: Dentry,
        context: Context,
        actor: Actor,
        *,
        is_replaced: bool = False,
    ) -> None:
        volume = directory.volume
        is_retained = self.retention_s(volume) and not self._volumes.get(volume).removed
        if is_retained and not self.rules.trash_tree:
            self.bins.add(directory, name, dentry, context)
        else:
            super().record_removal(directory, name, dentry, context, actor, is_replaced=is_replaced)

    def take(self, inode: Inode) -> bool:
        """With bins, a file is charged again whenever it is taken."""
        was_trashed = self._inodes.is_trashed(inode.number)
        stays = super().take(inode)
        if stays and was_trashed and not self.rules.trash_tree:
            self.put(inode.volume, self.of(inode.volume).with_one(inode, 1))
        return stays
