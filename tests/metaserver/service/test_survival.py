"""What a cluster survives: the computation, its comparison with all losses, and a live leader."""

import itertools

import pytest
from msgspec.structs import replace
from tidefs.fs.limits import GIB
from tidefs.fs.messages import meta
from tidefs.fs.messages.health import Survival
from tidefs.fs.messages.hello import CHUNKSERVER, METASERVER
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.process.config import Duration
from tidefs.metaserver.chunks.placement import Candidate
from tidefs.metaserver.service.health.redundancy import single_points
from tidefs.metaserver.service.machines import assign_seats
from tidefs.metaserver.service.survival import Situation, survival_of
from tidefs.tests.metaserver.live import Metaserver, eventually
from tidefs.tests.metaserver.placing import again, chunkservers, written_file

from ..replication.configurations import group


def observation(voters, chunkservers, *, down="", full="", counts=(3,), fewest=None):
    """Each letter of ``voters`` and ``chunkservers`` is a server on the machine of that name."""
    members = dict(enumerate(voters, 1))
    storing = dict(enumerate(chunkservers, 11))
    up = [server for server, site in members.items() if site not in down]
    candidates = [
        Candidate(server, site, GIB, 0 if site in full else GIB)
        for server, site in storing.items()
        if site not in down
    ]
    return Situation(
        members | storing, group(*members), up, up, candidates, counts, 2, fewest, True
    )


@pytest.mark.parametrize(
    ("seen", "expected"),
    [
        (observation("aaa", "aaa"), (1, 1, 0, 0, 0, 0)),
        (observation("abc", "abc", fewest=3), (3, 3, 1, 1, 2, 1)),
        (observation("aaa", "abc", fewest=3), (3, 3, 0, 0, 2, 1)),
        (observation("abc", "abc", fewest=1), (3, 3, 0, 1, 0, 1)),
        (observation("abc", "abc", counts=(1, 3)), (3, 3, 0, 1, 0, 1)),
        (observation("abc", "ab", counts=(2,), fewest=2), (3, 3, 0, 1, 1, 0)),
        (observation("abc", "abc", full="c", fewest=3), (3, 3, 0, 1, 1, 0)),
        (observation("abc", "abc", full="abc", fewest=3), (3, 3, 1, 1, 2, 1)),
        (observation("abc", "abc", down="c", fewest=2), (3, 2, 0, 0, 1, 0)),
        (observation("abcde", "abcde", fewest=3), (5, 5, 2, 2, 2, 3)),
        (observation("abcde", "abcde", down="e", fewest=3), (5, 4, 1, 1, 2, 2)),
        (observation("abc", ""), (3, 3, 0, 1, 0, 0)),
    ],
)
def test_the_weakest_part_decides(seen, expected):
    assert survival_of(seen) == Survival(*expected)


def test_the_numbers_equal_those_of_trying_every_loss():
    def most(holds, machines):
        return max(
            (
                number
                for number in range(len(machines))
                if all(map(holds, itertools.combinations(machines, number)))
            ),
            default=0,
        )

    layouts = [
        layout
        for n in (1, 3, 4, 5)
        for layout in itertools.combinations_with_replacement("abcd", n)
    ]
    for layout, down in itertools.product(layouts, ["", "a"]):
        found = survival_of(observation(layout, layout, down=down))
        up = [site for site in layout if site not in down]
        for losses, needed in (
            (found.metadata_losses, len(layout) // 2 + 1),
            (found.write_losses, 2),
        ):

            def holds(lost, up=up, needed=needed):
                return sum(site not in lost for site in up) >= needed

            assert losses == most(holds, {*layout}), (layout, down)


def test_only_voters_that_keep_up_count_in_both_halves_of_a_change():
    seen = observation("abcaa", "abc")
    assert survival_of(seen._replace(group=group(1, 2, 3, learners=[4, 5]))).losses == 1
    assert survival_of(seen._replace(group=group(1, 2, 3), members_current=[1, 2])).losses == 0
    joint = replace(group(1, 2, 3), voters_before=[1, 4, 5])
    assert survival_of(seen._replace(group=joint)).losses == 0


def test_machines_with_one_host_name_may_get_all_replicas_of_a_new_chunk():
    def chunk_losses(layout):
        seen = observation("abc", layout)
        cloned = [server._replace(host="clone") for server in seen.chunkservers]
        return survival_of(seen._replace(chunkservers=cloned)).chunk_losses

    assert (chunk_losses("abc"), chunk_losses("aaabc")) == (2, 0)


def test_a_new_leader_claims_nothing():
    assert survival_of(observation("abc", "abc")._replace(is_complete=False)).losses is None


@pytest.mark.parametrize(
    ("voters", "storing", "cause"),
    [
        ("aaa", "abc", "a has 3 of the 3 voting metaservers"),
        ("abb", "abc", "b has 2 of the 3 voting metaservers"),
        ("a", "abc", "a has the only voting metaserver"),
        ("abc", "bb", "b has all chunkservers"),
        ("abc", "abc", None),
        ("aaa", "ab", None),
    ],
)
def test_a_single_point_of_failure_among_three_machines_is_a_problem(voters, storing, cause):
    roles = [METASERVER] * len(voters) + [CHUNKSERVER] * len(storing)
    servers = [
        (role, ServerAddress(number, host, []))
        for number, (role, host) in enumerate(zip(roles, voters + storing, strict=True), 1)
    ]
    found = single_points(group(*range(1, len(voters) + 1)), assign_seats(servers, []))
    assert [alert.cause.partition(",")[0] for alert in found] == ([cause] if cause else [])


async def test_a_leader_counts_the_replicas_that_exist(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.BUSY_INTERVAL_MS", 10)
    monkeypatch.setattr("tidefs.metaserver.chunks.maintenance.IDLE_INTERVAL_MS", 50)
    patient = {"chunkserver_dead": Duration(60_000), "repair_after": Duration(600_000)}
    server = await Metaserver(tmp_path, nursery, **patient).start()
    servers = await chunkservers(server)
    client, _, _ = await written_file(server, servers)

    async def chunk_losses():
        return (await client.call(meta.GetStatus())).survival.chunk_losses

    async def reaches(expected):
        async def has_reached():
            return await chunk_losses() == expected

        await eventually(has_reached)

    await reaches(2)
    await server.stop()
    await server.start()
    client = await server.client()
    assert await chunk_losses() is None
    servers[2].chunks.clear()
    for one in servers:
        await again(server, one)
    await reaches(1)
