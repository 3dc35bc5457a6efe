"""No user reaches a copy whom the directories above its source have kept out."""

import random
from types import SimpleNamespace

from tidefs.fs import acl
from tidefs.fs.barriers import Guarded, confined_mode
from tidefs.fs.permissions import READ, SEARCH, User, permits
from tidefs.tests.depth import deep
from tidefs.tests.mount.posix import a_list

USERS = [User(1, [10]), User(2, [10]), User(3, [30]), User(4, [10, 30]), User(5, [50])]
MODES = 0o755, 0o755, 0o750, 0o700, 0o711, 0o710, 0o705, 0o770
OPEN = Guarded(0o755, 0, 0)


def drawn(chance, *, is_directory=True):
    mode, value = chance.choice(MODES), b""
    if chance.random() < 0.3:
        named = chance.choice((0, 5)), chance.choice(USERS).uid
        entries = a_list(USER_OBJ=7, USER=named, GROUP_OBJ=chance.choice((0, 5)), MASK=7, OTHER=0)
        value = acl.restricted(entries, mode)
    return Guarded(mode, chance.choice((0, 1, 2)), chance.choice((10, 30)), value, is_directory)


def allows(user, wanted, inode):
    entries = acl.decode(acl.restricted(inode.acl, inode.mode)) if inode.acl else None
    return permits(user, wanted, SimpleNamespace(**inode._asdict()), entries)


def reaches(user, above, top):
    wanted = SEARCH if top.is_directory else READ
    return all(allows(user, SEARCH, one) for one in above) and allows(user, wanted, top)


def test_a_copy_has_no_further_reader():
    chance = random.Random(1)
    for _ in range(deep(5_000)):
        top = drawn(chance, is_directory=chance.random() < 0.5)
        source, target = ([drawn(chance) for _ in range(chance.randrange(3))] for _ in "12")
        copy = top._replace(mode=confined_mode(top, source, target, 0))
        assert confined_mode(top, source, source, 0) == top.mode
        owners = {one.uid for one in (top, *source)}
        for user in USERS:
            if user.uid not in owners and reaches(user, target, copy):
                assert reaches(user, source, top), (user, top, source, target)


def test_only_the_users_who_were_kept_out_lose_permissions():
    file = Guarded(0o664, 1, 10, is_directory=False)
    private, of_group = Guarded(0o700, 1, 10), Guarded(0o750, 1, 10)
    assert confined_mode(file, [OPEN, Guarded(0o711, 1, 10)], [OPEN], 1) == 0o664
    assert confined_mode(file, [of_group], [OPEN], 1) == 0o660
    assert confined_mode(file, [private], [of_group], 1) == 0o600
    assert confined_mode(file, [of_group], [private], 1) == 0o664
