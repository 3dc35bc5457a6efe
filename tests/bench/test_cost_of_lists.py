"""Work on two lists grows with their lengths, not with the product of the lengths."""

from functools import partial
from types import SimpleNamespace

import pytest
import trio
from tidefs.client.cache_format import QUARANTINE
from tidefs.client.coda.disconnected.conflicts import Conflict, Kind
from tidefs.client.mount.cache_contents import CacheContents
from tidefs.deploy.admin.offline.cache_export import Export
from tidefs.deploy.cli.commands import access_grants
from tidefs.fs.messages.access import Access, ListAccess
from tidefs.fs.messages.people import AddPerson, ListPeople, NamedGroup, NewId, People, Person
from tidefs.fs.messages.volumes import ListVolumes, Volumes
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.tests.bench.call_counts import counted_lines


def user_in_groups(count, directory, monkeypatch):
    state = State(MemoryKeyValue())
    for number in range(1, 10 * count):
        state.tables.people.put_group(NamedGroup(f"g{number}", number))
    groups = [NewId(f"g{number}") for number in range(1, count)]
    return partial(state.precheck, AddPerson(NewId("ann"), 0, groups))


def personal_machines(count, directory, monkeypatch):
    ids = range(1, 4 * count)
    replies = {
        ListVolumes: Volumes([]),
        ListPeople: People([Person(f"u{uid}", uid, uid, (uid,)) for uid in ids], []),
        ListAccess: SimpleNamespace(accesses=[Access(uid, "m", uid=uid, gid=uid) for uid in ids]),
    }

    async def call(request):
        return replies[type(request)]

    return partial(trio.run, access_grants._rows, SimpleNamespace(call=call))


def refused_files(count, directory, monkeypatch):
    sources = [f"{QUARANTINE}/{number}" for number in range(10 * count)]
    (directory / QUARANTINE).mkdir(parents=True)
    for source in sources:
        (directory / source).touch()
    (destination := directory.with_suffix(".out")).mkdir()
    journal = CacheContents(directory).journal
    journal.conflicts += [Conflict(Kind.REFUSED, "/f", source, "", 0) for source in sources]
    with monkeypatch.context() as patch:
        patch.setattr(CacheContents, "_journal", lambda contents: journal)
        return Export(directory, destination, lambda name: None).run


@pytest.mark.parametrize("prepare", [user_in_groups, personal_machines, refused_files])
def test_ten_times_the_input_costs_ten_times_the_lines(prepare, tmp_path, monkeypatch):
    def lines(count):
        work = prepare(count, tmp_path / str(count), monkeypatch)
        with counted_lines() as counted:
            work()
        return counted.total()

    few, many = lines(10), lines(100)
    assert many < 12 * few
