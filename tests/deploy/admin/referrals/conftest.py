"""Three clusters that the tests of one file share."""

import pytest
from tidefs.tests.deploy import several_clusters
from tidefs.tests.deploy.admin.referrals.volume_v import create, states, volume
from tidefs.tests.live_cluster import Stage


@pytest.fixture(scope="module")
def clusters(tmp_path_factory, _clean_machine):
    stage = Stage(tmp_path_factory.mktemp("referrals"))
    try:
        yield several_clusters.start(stage.directory, 3)
    finally:
        stage.close()


@pytest.fixture
def sites(clusters):
    """Three cluster directories. The only volume is ``v``, in the first."""
    found = [one.directory for one in clusters]
    for one in found:
        for name, state in states(one).items():
            if state == "referral":
                volume("unlink", one, name)
            else:
                volume("remove", one, name, "--force", "--yes")
    create(found[0])
    return found
