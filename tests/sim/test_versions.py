"""The rules of ``versions.py`` accept right outcomes and reject wrong ones."""

import pytest
from tidefs.client.coda.disconnected.connectivity import State

from .timeline import Timeline
from .versions import Causes, Listed, Style, Versions, lineage

OFFLINE = [
    (10.0, "laptop", State.DISCONNECTED),
    (50.0, "laptop", State.REINTEGRATING),
    (51.0, "laptop", State.CONNECTED),
]
COPY = " (conflict, laptop 2026-12-21)"


class History:
    """One document. The laptop is offline from second 10 to 50; the office is always connected."""

    def __init__(self, document="doc0"):
        self.document = document
        self.versions = Versions(Timeline(list(OFFLINE)))
        self.first = self.save("", b"", 0, 0)

    def save(self, host, read, opened, ended, style=Style.IN_PLACE, main=b""):
        edit = self.versions.begin(host, self.document, style, opened)
        edit.seen = lineage(read)
        version = self.versions.write(edit, 100, opened, next(iter(lineage(main)), 0))
        edit.closing, edit.ended, edit.is_complete = ended, ended, True
        self.versions.closed(edit)
        return version.content

    def wrong(self, tree, kept=(), conflicts=(), **causes):
        names = {self.document: f"/{self.document}"}
        listed = [Listed("laptop", kind, path) for kind, path in conflicts]
        cache = {f"aside/{number}": content for number, content in enumerate(kept)}
        return "; ".join(self.versions.wrong(names, tree, cache, listed, Causes(**causes)))


def test_a_file_that_was_open_across_a_disconnection_overwrites_nothing():
    history = History()
    office = history.save("office", history.first, 20, 21)
    laptop = history.save("laptop", history.first, 5, 60)
    assert "version 2 is lost" in history.wrong({"/doc0": laptop})
    assert "version 3 is lost" in history.wrong({"/doc0": office})
    both = {"/doc0": office, f"/doc0{COPY}": laptop}
    assert not history.wrong(both, conflicts=[("update/update", "/doc0")])


@pytest.mark.parametrize(("opened", "is_allowed"), [(60, True), (70, False)])
def test_a_connected_client_overwrites_only_what_arrives_during_its_edit(opened, is_allowed):
    history = History()
    history.save("office", history.first, 61, 62)
    laptop = history.save("laptop", history.first, opened, 75)
    assert bool(history.wrong({"/doc0": laptop})) is not is_allowed


def test_a_refused_save_leaves_the_old_content_under_the_name():
    history = History()
    laptop = history.save("laptop", history.first, 20, 20, Style.BACKUP)
    refused = {"kept": [laptop], "conflicts": [("refused", "/doc0")], "no_space": True}
    assert not history.wrong({"/doc0": history.first}, **refused)
    assert "/doc0 is empty" in history.wrong({"/doc0": b"", "/doc0~": history.first}, **refused)
    assert "version 1 is lost" in history.wrong({}, **refused)
    assert "version 2 is lost" in history.wrong({"/doc0": history.first})


@pytest.mark.parametrize(
    ("power", "crashed", "is_allowed"), [(True, 22, True), (True, 40, False), (False, 22, False)]
)
def test_offline_only_a_power_loss_soon_after_the_close_loses_a_version(power, crashed, is_allowed):
    history = History()
    history.save("laptop", history.first, 20, 20, Style.RENAME)
    history.versions.crash("laptop", crashed, power=power)
    assert bool(history.wrong({"/doc0": history.first})) is not is_allowed


def test_a_file_holds_exactly_one_version():
    history = History()
    laptop = history.save("laptop", history.first, 20, 20)
    assert "is no version" in history.wrong({"/doc0": laptop[:-1]})


@pytest.mark.parametrize("kind", ["update/update", "refused", "damaged"])
def test_a_conflict_needs_a_cause(kind):
    history = History()
    office = history.save("office", history.first, 1, 2)
    laptop = history.save("laptop", office, 20, 20)
    assert "has no cause" in history.wrong({"/doc0": laptop}, conflicts=[(kind, "/doc0")])


def test_a_database_ends_as_two_sets_with_one_conflict():
    history = History("db0")
    office = history.save("office", history.first, 20, 21, Style.DATABASE)
    wal = history.save("laptop", history.first, 30, 30, Style.DATABASE, main=history.first)
    assert "is mixed" in history.wrong({"/db0": office, "/db0-wal": wal})
    assert "no main file" in history.wrong({"/db0": office, f"/db0-wal{COPY}": wal})
    sets = {"/db0": office, f"/db0{COPY}": history.first, f"/db0{COPY}-wal": wal}
    assert not history.wrong(sets, conflicts=[("update/update", "/db0")])
    assert "has no cause" in history.wrong(sets, conflicts=[("name/name", "/db0-wal")])
