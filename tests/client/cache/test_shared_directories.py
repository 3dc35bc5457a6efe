"""How long a client remembers a shared directory."""

from tidefs.client.cache.shared_directories import SharedDirectories

MS = 10**6


def test_a_directory_is_shared_until_the_latest_stated_time():
    shared = SharedDirectories()
    shared.note(5, 0, 100)
    shared.note(5, 10 * MS, 20)
    shared.note(5, 10 * MS, 0)
    shared.note(6, 0, 0)
    assert (shared.is_shared(5, 99 * MS), shared.is_shared(6, 0)) == (True, False)
    assert not shared.is_shared(5, 100 * MS)
    assert not shared.inodes


def test_the_least_recently_used_directory_is_forgotten():
    shared = SharedDirectories(capacity=2)
    shared.note(5, 0, 100)
    shared.note(6, 0, 100)
    assert shared.is_shared(5, 0)
    shared.note(7, 0, 100)
    assert [one for one in (5, 6, 7) if shared.is_shared(one, 0)] == [5, 7]
