"""No machine learns the usage of an owner as whom it may not act."""

import pytest
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.own_access import ANY_BUT_ROOT
from tidefs.fs.messages.quotas import OWN_GROUPS_MAX, GetOwnQuotas, OwnerKind, SetQuota
from tidefs.metaserver.service.own_quotas import own_quotas

USER, GROUP = OwnerKind.USER, OwnerKind.GROUP


@pytest.mark.parametrize(
    ("access", "owners"),
    [
        (None, [(USER, 0), (GROUP, 0), (GROUP, 5)]),
        (Access(1, "shared", uid=ANY_BUT_ROOT), [(GROUP, 5)]),
        (Access(1, "personal", uid=7, groups=[6, 7], gid=7), [(USER, 7), (GROUP, 6)]),
    ],
    ids=["trusted", "shared", "personal"],
)
def test_the_answer_is_within_the_access(cluster, access, owners):
    for gid in (0, 5, 6):
        cluster.do(SetQuota(ROOT, GROUP, gid, 1_000, 0))
    found = own_quotas(cluster.state, GetOwnQuotas(ROOT, 0, [0, 4, 5]), access)
    assert [(quota.kind, quota.id) for quota in found.quotas] == owners


@pytest.mark.parametrize("groups", [[-1], [1 << 32], [1] * (OWN_GROUPS_MAX + 1)], ids=len)
def test_bad_groups_are_refused(cluster, groups):
    with pytest.raises(TideError, match=r"32-bit|more than"):
        own_quotas(cluster.state, GetOwnQuotas(ROOT, 1, groups), None)
