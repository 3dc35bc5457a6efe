"""Faults that are put into the metaserver on purpose, to show that the comparison finds them.

Each one takes a function like ``setattr``.
"""

from msgspec.structs import replace
from tidefs.metaserver.service.authorization import Authorization, PathAuthorization
from tidefs.metaserver.state import snapshot_reads
from tidefs.metaserver.state.tables.trash import Trash
from tidefs.metaserver.state.tables.trash_tree import TrashTree


def trash_ignores_a_change_of_permissions(patch):
    """A directory in the trash keeps the permissions of its first deletion."""
    directory_for = TrashTree._directory_for

    def broken(self, parent, name, source, context):
        entry = self.find(parent, name)
        found = self._stored(entry.target) if entry and entry.is_directory else None
        if found is not None and found.source == source.number:
            return found
        return directory_for(self, parent, name, source, context)

    patch(TrashTree, "_directory_for", broken)


def trash_shows_files_to_everybody(patch):
    patch(TrashTree, "shown_mode", lambda self, inode, deleted: inode.mode)


def trash_omits_replaced_files(patch):
    record_removal = Trash.record_removal

    def broken(*arguments, is_replaced=False):
        if not is_replaced:
            record_removal(*arguments)

    patch(Trash, "record_removal", broken)


def snapshots_are_listed_for_everybody(patch):
    attributes = snapshot_reads._attributes
    patch(snapshot_reads, "_attributes", lambda *given: replace(attributes(*given), mode=0o555))


MUTATIONS = (
    trash_ignores_a_change_of_permissions,
    trash_shows_files_to_everybody,
    trash_omits_replaced_files,
    snapshots_are_listed_for_everybody,
)


def new_groups_recall_nothing(patch):
    """The connections of the machine stay open, so it retains its leases and its old groups."""
    changed = Authorization.limits_changed
    patch(Authorization, "limits_changed", lambda self, machines, _: changed(self, machines, []))


def the_leader_remembers_old_groups(patch):
    changed = Authorization.limits_changed

    def broken(self, machines, peers):
        before = dict(self._known)
        changed(self, machines, peers)
        self._known.update(before)

    patch(Authorization, "limits_changed", broken)


def open_files_need_no_new_path(patch):
    patch(PathAuthorization, "distrust", lambda self, session: None)


RECALL_MUTATIONS = (
    new_groups_recall_nothing,
    the_leader_remembers_old_groups,
    open_files_need_no_new_path,
)
