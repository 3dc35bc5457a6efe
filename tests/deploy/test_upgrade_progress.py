"""What `tidefs status` says about the releases that processes have stated."""

import pytest
from tidefs.deploy.admin.reports.upgrade_progress import upgrade_alerts
from tidefs.deploy.admin.results import Server
from tidefs.fs.messages.meta import Status
from tidefs.fs.releases import THIS_RELEASE, UNSTATED, release_of, release_order


def causes(*releases):
    servers = [
        Server("chunkserver", f"{number:016x}", f"c{number}", "", (), 1, "up", release=release)
        for number, release in enumerate(releases)
    ]
    return [alert.cause for alert in upgrade_alerts(servers, Status("id", *[0] * 8, [], []))]


def test_releases_are_ordered_by_their_numbers():
    ordered = [UNSTATED, "0.7.0rc1", "0.7.0", "0.7.1", "0.10.0", "1.0"]
    assert sorted(reversed(ordered), key=release_order) == ordered
    assert release_order(release_of(THIS_RELEASE)) > release_order(release_of(""))


@pytest.mark.parametrize("stated", ["\x1b[2J", "0.7.0\n", "9" * 5000, "0.7" + "a" * 99, "new"])
def test_a_text_that_is_no_release_is_not_shown(stated):
    assert release_of(stated) == ""


def test_a_server_of_unknown_release_does_not_lag():
    assert causes("0.7.0", "", "0.7.0") == causes("", "") == []


def test_the_servers_that_lag_are_named_by_release():
    assert causes("0.10.0", "0.9.0", *[UNSTATED] * 7) == [
        "some servers run release 0.10.0, but not c2, c3, c4, c5, c6 and 2 more (0.6 or older),"
        " c1 (0.9.0)"
    ]
