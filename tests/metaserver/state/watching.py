"""A watcher that reads the change feed directly from the state."""

import pytest
from tidefs.fs.errors import TideError
from tidefs.fs.messages import volumes
from tidefs.fs.permissions import User
from tidefs.metaserver.state import entries
from tidefs.metaserver.state.feed import pages
from tidefs.metaserver.state.feed.view import Watcher

ROOT_USER, ANNA = User(0, ()), User(1000, (1000,))


class Watch:
    """A watcher that reads the state directly."""

    def __init__(
        self, cluster, directory=1, *, recursive=True, user=ROOT_USER, access=None, most=10**6
    ):
        self.cluster = cluster
        self.watcher = Watcher(directory, recursive, user, access)
        volume = pages.watched_volume(cluster.state, self.watcher)
        cluster.do(entries.KeepFeed(volume, most))
        self.feed = cluster.state.tables.feeds.running(volume)
        self.cursor = pages.cursor_since(cluster.state, self.feed, None)

    def page(self, cursor=None):
        return pages.read_page(self.cluster.state, self.watcher, cursor or self.cursor)[1]

    def events(self):
        found = []
        while True:
            page = self.page()
            found += page.events
            self.cursor = page.cursor
            if page.end:
                return found

    def lines(self):
        return [line(event) for event in self.events()]

    def error(self, cursor=None):
        with pytest.raises(TideError) as raised:
            self.page(cursor)
        return raised.value


def line(event):
    paths = filter(None, (event.old_path, event.path or b"."))
    return " ".join([event.kind.label, *(path.decode() for path in paths)])


def volume(cluster, name="other", parent=1):
    request = volumes.CreateVolume(name, parent, name.encode(), 0o755, 0, 0, volumes.Settings())
    return cluster.do(request).root
