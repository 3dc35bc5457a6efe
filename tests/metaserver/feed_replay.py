"""Rebuilds a tree from events. A lost, repeated or reordered event fails an assertion."""

from tidefs.fs.messages.feed import EventKind


class Replay:
    """The inode at each path below the watched directory."""

    def __init__(self):
        self.inodes = {}

    def apply_all(self, events):
        for event in events:
            self.apply(event)
        return self

    def apply(self, event):
        kind, path = event.kind, event.path
        if not path:
            return
        parent = path.rpartition(b"/")[0]
        assert not parent or self.inodes[parent] == event.directory, event
        if kind is EventKind.DELETE:
            assert self.inodes[path] == event.inode, event
            assert len(self._take(path)) == 1 or event.is_moved, event
        elif kind in (EventKind.CREATE, EventKind.MOVE, EventKind.EXCHANGE):
            moved = self._take(event.old_path) if event.old_path else {b"": event.inode}
            replaced = self._take(path)
            assert (moved[b""], replaced.get(b"", 0)) == (event.inode, event.replaced), event
            self._put(path, moved)
            if kind is EventKind.EXCHANGE:
                self._put(event.old_path, replaced)
        else:
            assert self.inodes[path] == event.inode, event

    def _take(self, path):
        below = [one for one in self.inodes if one == path or one.startswith(path + b"/")]
        return {one[len(path) :]: self.inodes.pop(one) for one in below}

    def _put(self, path, tree):
        self.inodes |= {path + rest: inode for rest, inode in tree.items()}
