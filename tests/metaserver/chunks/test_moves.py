"""Replica placement: across failure domains, off draining servers, and balanced."""

import random

from tidefs.fs.limits import GIB, MIB
from tidefs.fs.messages.locations import ServerAddress
from tidefs.metaserver.chunks.garbage_collection import choose_surplus
from tidefs.metaserver.chunks.handle_sets import RankedChunks
from tidefs.metaserver.chunks.locations import Chunkservers
from tidefs.metaserver.chunks.placement import Site, place, spread_of
from tidefs.metaserver.chunks.replica_mover import (
    improves_balance,
    move_apart,
    rank_of,
    uneven_pairs,
)
from tidefs.tests.metaserver.chunks.facts import ALL_KNOWN

SPACE = 100 * GIB


def servers(*racks, used=None, hosts=None):
    """Register one server per item of ``racks``, numbered from 1. An empty item means no label."""
    known = Chunkservers(ALL_KNOWN, dead_ns=100, domain_label="rack")
    for number, rack in enumerate(racks, start=1):
        labels = ("disk=ssd", f"rack={rack}") if rack else ()
        host = hosts[number - 1] if hosts else f"h{number}"
        free = SPACE - (used[number - 1] if used else 10) * GIB
        known.register(ServerAddress(number, host, []), 1, SPACE, free, 0, labels)
    return known


def some(known, *numbers):
    return [known.get(number) for number in numbers]


def candidates(known):
    return [server.candidate for server in known.not_draining()]


def moved(known, *holders):
    for seed in range(10):
        move = move_apart(
            7, some(known, *holders), candidates(known), random.Random(seed).randrange
        )
        yield move and (move.source, move.target)


def test_domains_rank_before_hosts_and_unknown_domains_are_distinct():
    a, b, none = Site("a", "h1"), Site("b", "h1"), Site("", "h1")
    assert spread_of([a, b]) > spread_of([a, Site("a", "h2")]) > spread_of([a, a])
    assert spread_of([none, none]) == spread_of([a, b])


def test_new_replicas_are_placed_in_different_racks():
    known = servers("a", "a", "a", "b", "b", "c")
    for seed in range(50):
        chosen = place(candidates(known), 3, random.Random(seed).randrange)
        assert {known.get(number).domain for number in chosen} == {"a", "b", "c"}
        more = place(candidates(known), 1, random.Random(seed).randrange, beside=[Site("a", "x")])
        assert known.get(more[0]).domain != "a"


def test_replicas_that_share_a_rack_are_moved_apart():
    known = servers("a", "a", "b", "c")
    assert rank_of(some(known, 1, 2, 3)) == 2
    assert rank_of(some(known, 1, 3, 4)) is None
    assert {*moved(known, 1, 2, 3)} == {(1, 4)}


def test_replicas_stay_if_there_is_no_other_rack():
    known = servers("a", "a", "b", "b")
    assert {*moved(known, 1, 2, 3)} == {None}


def test_no_replica_is_misplaced_without_labels():
    known = servers("", "", "", "", hosts=["x"] * 4)
    assert rank_of(some(known, 1, 2, 3)) is None


def test_replicas_on_a_draining_server_are_moved_first():
    known = servers("a", "a", "b", "c")
    known.drain([3])
    assert rank_of(some(known, 1, 3, 4)) == 0
    assert {*moved(known, 1, 3, 4)} == {(3, 2)}, "though its rack has a copy then"
    assert 3 not in place(candidates(known), 4, random.Random(1).randrange)


def test_surplus_replica_is_chosen_by_spread_then_by_disk_usage():
    known = servers("a", "b", "b", "c", used=[90, 10, 20, 50])
    assert choose_surplus(some(known, 1, 2, 3, 4), some(known, 1, 2, 3, 4)).server == 3
    assert choose_surplus(some(known, 1, 2, 4), some(known, 1, 2, 4)).server == 1
    known.drain([4])
    assert choose_surplus(some(known, 1, 2, 3, 4), some(known, 1, 2, 3, 4)).server == 4


def test_chunks_move_from_fuller_servers_to_the_emptiest():
    known = servers("", "", "", used=[50, 47, 20])
    pairs = [(full.server, empty.server) for full, empty in uneven_pairs(known.not_draining())]
    assert pairs == [(1, 3), (2, 3)]


def test_balancing_neither_overshoots_nor_reduces_spread():
    known = servers("a", "b", "b", "c", used=[50, 40, 10, 10])
    assert improves_balance(64 * MIB, some(known, 1, 4), *some(known, 1, 3))
    assert not improves_balance(64 * MIB, some(known, 1, 2), *some(known, 1, 3)), (
        "rack b would have two"
    )
    assert not improves_balance(64 * MIB, some(known, 1, 3), *some(known, 1, 3)), (
        "it has one already"
    )
    assert not improves_balance(21 * GIB, some(known, 1, 4), *some(known, 1, 3)), (
        "it would be the fuller one"
    )


def test_the_lowest_rank_is_tried_first_and_each_chunk_once():
    chunks = RankedChunks()
    for handle, rank in [(5, 2), (6, 1), (7, 3)]:
        chunks.put(handle, rank)
    assert chunks.next(range(3)) == 6
    chunks.tried(6)
    assert chunks.next(range(3)) == 5
    chunks.tried(5)
    assert chunks.next(range(3)) == 0, "the third is of no such rank"
    chunks.try_again(5)
    assert chunks.next(range(3)) == 5
    chunks.discard(5)
    chunks.try_all_again()
    assert chunks.next(range(3)) == 6
    assert len(chunks) == 2
