"""What three users can list and read on two real mounts equals the model in tests/three_users: in
the tree, in ``.snapshots`` and in ``.trash``."""

import os

import pytest
from tidefs.tests import tiers
from tidefs.tests.three_users.comparison import MismatchError
from tidefs.tests.three_users.model import TEAM
from tidefs.tests.three_users.real_system import run_on
from tidefs.tests.three_users.system import QUOTA_BYTES

pytestmark = [pytest.mark.mount, pytest.mark.requires("users")]

BREAKING = """
from tidefs.tests.three_users import mutations
mutations.trash_ignores_a_change_of_permissions(setattr)
"""


def run(cluster, seed):
    cluster.call("volume", "create", cluster.directory, TEAM[0], "--quota", QUOTA_BYTES)
    return run_on([cluster.mount("here"), cluster.mount("there")], seed)


@pytest.mark.parametrize("seed", tiers.seeds(1, quick=1))
def test_each_user_sees_what_the_model_predicts(make_cluster, seed):
    workload = run(make_cluster(), seed)
    assert seed or workload.is_thorough(), "the first seed must cover everything"


def test_a_trash_that_ignores_a_change_of_permissions_is_caught(make_cluster, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(BREAKING)
    with pytest.MonkeyPatch.context() as servers:
        servers.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
        cluster = make_cluster()
    with pytest.raises(MismatchError, match=r"(?=.*permissions).*/\.trash/"):
        run(cluster, 0)
