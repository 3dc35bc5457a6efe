"""The command that a machine is told to ask for grants no more than its access at home."""

import pytest
from tidefs.deploy.admin.leader.member_clusters import Applicant, lacks_access
from tidefs.fs.access.keyring import Limits
from tidefs.fs.messages.own_access import ANY_BUT_ROOT, ANY_USER
from tidefs.fs.messages.referrals import Contact

MEMBER = Contact("other", ["tcp:other:1"], True, "/srv/other")


@pytest.mark.parametrize(
    ("limits", "ending"),
    [
        (Limits(uid=ANY_USER), "NAME --trusted`, and"),
        (Limits(uid=ANY_BUT_ROOT), "NAME --shared`, and"),
        (Limits(uid=5, groups=(5,), gid=5), "NAME --user USER`, and"),
        (Limits(volume=7, uid=ANY_USER), "NAME --volume far`, and"),
        (Limits(uid=0, groups=(0,)), "NAME --user 0:0`, and"),
        (Limits(uid=ANY_USER, until_s=1), "NAME --trusted --for 1h`, and"),
        (Limits(read_only=True), "NAME --read-only` with any --user and --for that"),
    ],
)
def test_the_limits_are_carried_over(limits, ending):
    said = lacks_access(MEMBER, Applicant(is_enrolled=True, limits=limits), "far")
    assert f"`tidefs access add /srv/other {ending}" in said
