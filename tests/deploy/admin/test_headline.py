"""The first line of a status."""

import pytest
from tidefs.admin import Status, Survival
from tidefs.deploy.admin.reports.headline import headline


@pytest.mark.parametrize(
    ("healthy", "machines", "up", "losses", "expected"),
    [
        (True, 1, 1, 0, "healthy, but does not survive the loss of its only machine"),
        (True, 2, 2, 0, "healthy, but may not survive the loss of 1 of its 2 machines"),
        (True, 3, 3, 1, "healthy, and survives the loss of any 1 of its 3 machines"),
        (
            False,
            3,
            2,
            0,
            "not healthy, and may not survive the loss of another machine (2 of 3 up)",
        ),
        (
            False,
            5,
            4,
            1,
            "not healthy, but survives the loss of any 1 of the 4 machines that are up",
        ),
        (True, 3, 3, None, "healthy; the new leader does not know yet what the cluster survives"),
    ],
)
def test_it_states_the_health_and_what_the_cluster_survives(
    healthy, machines, up, losses, expected
):
    survival = Survival(machines, up, losses, losses, losses, losses)
    assert headline(Status("c", "id", True, healthy, survival=survival)) == f"c: {expected}"


def test_a_cluster_without_a_leader_claims_nothing():
    assert headline(Status("c", "", False, False)) == "c: cannot be reached"
