"""What a change of groups or limits withdraws, no server gives to the machine again. The client
ignores the change: it retains its session, its open files and its capabilities."""

import pytest
import trio
from msgspec.structs import replace
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import chunk, meta, modlog
from tidefs.fs.messages.access import Access, SetLimits
from tidefs.fs.messages.leases import Claim, ClaimFree
from tidefs.fs.messages.own_access import ANY_BUT_ROOT
from tidefs.fs.messages.people import AddPerson, NewId, RemovePerson, SetGroups
from tidefs.fs.messages.quotas import Owner, OwnerKind, ReserveBudgets
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.tests.fuzz.cluster import running
from tidefs.tests.sim.harness import determinism

ANN, LAB = 1_000, 3_000
DATA = b"of the lab"
PERSONAL = Access(7, "laptop", uid=ANN, gid=ANN)
SHARED = Access(7, "workstation", uid=ANY_BUT_ROOT)
TRUSTED = Access(7, "office")


def play(scene):
    async def run():
        async with running() as cluster:
            owner = await cluster.client()
            await owner.call(AddPerson(NewId("ann", ANN), ANN, [NewId("lab", LAB)]))
            await scene(cluster, owner)

    determinism.run(run, 0)


async def lab_file(owner, closed_by, gid):
    """A file that only a group may use, because of its own mode or that of its directory."""
    directory = await owner.directory(ROOT, b"project")
    file = await owner.file(directory, b"file")
    await owner.write(file, DATA)
    closed = file if closed_by == "file" else directory
    await owner.call(meta.SetAttributes(closed, mode=0o770, gid=gid))
    return file


async def reads_of_replicas(client, layout):
    (place,), (capability,) = layout.chunks, layout.capabilities
    request = chunk.ReadChunk(place.handle, place.version, 0, len(DATA), capability)
    return [await client.outcome(request, address=one.addresses[0]) for one in place.replicas]


async def resume(client, *open_inodes):
    """Continue on a new connection, in a new session if the leader insists."""
    if await client.outcome(meta.ResumeSession(client.session, [*open_inodes], [])) is (
        Code.SESSION_EXPIRED
    ):
        await client.open_session()
        await client.call(meta.ResumeSession(client.session, [*open_inodes], []))


async def to_another_volume(owner):
    volume = await owner.call(CreateVolume("v", ROOT, b"v", 0o777, 0, 0, Settings()))
    await owner.call(SetLimits(replace(PERSONAL, volume=volume.root)))


WITHDRAWALS = {
    "group": (PERSONAL, lambda owner: owner.call(SetGroups("ann", []))),
    "volume": (PERSONAL, to_another_volume),
    "shared": (SHARED, lambda owner: owner.call(SetLimits(replace(SHARED, uid=5, groups=[5])))),
    "trusted": (TRUSTED, lambda owner: owner.call(SetLimits(replace(TRUSTED, uid=ANY_BUT_ROOT)))),
}


@pytest.mark.parametrize("closed_by", ["file", "directory"])
@pytest.mark.parametrize("name", WITHDRAWALS)
def test_withdrawn_data_is_out_of_reach_within_a_second(name, closed_by):
    access, withdraw = WITHDRAWALS[name]

    async def scene(cluster, owner):
        file = await lab_file(owner, closed_by, 0 if access is TRUSTED else LAB)
        client = await cluster.client(access)
        await client.call(meta.Open(file, 0))
        layout = await client.call(meta.GetLayout(file, 0, 1, False))
        assert not any(isinstance(one, Code) for one in await reads_of_replicas(client, layout))
        await withdraw(owner)
        await trio.sleep(1)
        assert await reads_of_replicas(client, layout) == [Code.NO_CAPABILITY] * 2
        await resume(client, file)
        for request in (meta.GetLayout(file, 0, 1, False), meta.GetContent(file, 0)):
            assert await client.outcome(request) in (Code.ACCESS_DENIED, Code.STALE_HANDLE)
        assert await owner.read(file) == {DATA}

    play(scene)


@pytest.mark.parametrize("ending", [RemovePerson("ann"), SetLimits(replace(PERSONAL, until_s=1))])
def test_an_ended_access_reads_nothing(ending):
    async def scene(cluster, owner):
        file = await lab_file(owner, "file", LAB)
        client = await cluster.client(PERSONAL)
        layout = await client.call(meta.GetLayout(file, 0, 1, False))
        await owner.call(ending)
        await trio.sleep(1.5)
        assert await reads_of_replicas(client, layout) == [Code.NO_CAPABILITY] * 2
        assert await client.outcome(meta.GetContent(file, 0)) is Code.ACCESS_DENIED

    play(scene)


def test_a_new_group_applies_in_the_same_session():
    async def scene(cluster, owner):
        file = await lab_file(owner, "directory", LAB + 1)
        client = await cluster.client(PERSONAL)
        assert await client.outcome(meta.GetContent(file, 0)) is Code.STALE_HANDLE
        await owner.call(SetGroups("ann", [NewId("web", LAB + 1)]))
        await trio.sleep(1)
        alive = await client.call(meta.ResumeSession(client.session, [], []))
        assert alive.access.groups == (ANN, LAB + 1)
        assert await client.read(file) == {DATA}

    play(scene)


# --- what a limited machine gets for its write-back


@pytest.mark.parametrize("is_within_directory", [False, True])
def test_a_machine_may_buffer_unless_it_is_limited_to_a_directory(is_within_directory):
    async def scene(cluster, owner):
        top = await owner.directory(ROOT, b"top")
        limit = Access.only_directory(top) if is_within_directory else 0
        client = await cluster.client(replace(PERSONAL, volume=limit))
        assert (await client.call(Claim(top, True))).limited == is_within_directory
        assert bool((await client.call(ClaimFree([top], True))).attributes) != is_within_directory

    play(scene)


def test_chunks_are_granted_only_for_the_unsent_files_of_the_same_machine():
    async def scene(cluster, owner):
        client = await cluster.client(PERSONAL)
        other = await cluster.client(replace(PERSONAL, number=8, name="other"))
        own, *foreign = [await one.call(modlog.BeginLog(0)) for one in (client, other, owner)]
        assert (await client.call(meta.GetLayout(own.first, 0, 1, True))).chunks
        for inode, writes in [(own.first, False), *((log.first, True) for log in foreign)]:
            assert await client.outcome(meta.GetLayout(inode, 0, 1, writes)) is Code.STALE_HANDLE

    play(scene)


def test_budgets_are_granted_only_for_the_users_and_groups_of_the_machine():
    async def scene(cluster, owner):
        volume = await owner.call(CreateVolume("v", ROOT, b"v", 0o777, 0, 0, Settings()))
        client = await cluster.client(replace(PERSONAL, volume=volume.root))
        kinds = OwnerKind.VOLUME, OwnerKind.USER, OwnerKind.GROUP
        own = [Owner(volume.root, *one) for one in zip(kinds, (0, ANN, LAB), strict=True)]
        foreign = [Owner(volume.root, kind, 5) for kind in kinds[1:]]
        reply = await client.call(ReserveBudgets([*own, *foreign], True))
        assert [granted for granted, _ in reply.granted] == own
        outside = ReserveBudgets([Owner(ROOT, OwnerKind.USER, ANN)], True)
        assert await client.outcome(outside) is Code.STALE_HANDLE

    play(scene)
