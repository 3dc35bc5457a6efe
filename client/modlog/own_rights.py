"""Decides whether a machine with limited access may buffer a change. Does no I/O.

The servers check a buffered change when its call has long returned. So the client first applies
their rules (`fs/access/user_rights.py`) to the inodes that its write leases guarantee. A change
that fails here, or cannot be decided, is sent at once, and its call gets the servers' answer.

The data and attributes of an inode are buffered only for its owner. The log merges and replays such
changes as requests that set the mtime, which nobody else may do.
"""

from typing import Any

from ...fs import acl
from ...fs.access.machine_users import users_of
from ...fs.access.user_rights import BUFFERED_NEEDS, UserRights
from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.messages.meta import Change
from ..cache.dentries import ABSENT
from ..servers.known_access import KnownAccess
from .predict import ExclusiveView


class OwnRights(UserRights):
    """The rights of this machine. ``is_limited``: it has to ask before it buffers anything."""

    def __init__(self, access: KnownAccess, view: ExclusiveView) -> None:
        self._access = access
        self._view = view
        self._follow()
        access.on_change.append(self._follow)

    def _follow(self) -> None:
        super().__init__(users_of(self._access.now))
        self.is_limited = self._access.now.is_limited

    def may_modify(self, inode: Attributes) -> bool:
        """Whether changes of the data and attributes of an inode may be buffered."""
        return self._users.has_user(inode.uid) and not self._access.now.read_only

    def allows(self, request: Change[Any], before: Attributes | None) -> bool:
        """Whether a predicted change may be buffered. ``before``: see ``Prediction``."""
        modified = None if hasattr(request, "parent") else before
        if self._access.now.read_only or (modified is not None and not self.may_modify(modified)):
            return False
        try:
            self._check_user(request, BUFFERED_NEEDS[type(request)](request))
        except TideError:
            return False
        return True

    def lacks_acl(self, directory: int) -> bool:
        """Whether changes in a directory can be decided once its access ACL is fetched."""
        known = self._view.attributes(directory) if self._view.shows_xattrs else None
        if known is None or self._users.has_user(known.uid):
            return False
        return self._view.xattr(directory, acl.ACCESS) is None

    def attributes(self, number: int) -> Attributes | None:
        """0 stands for no inode, as in a ``Publish`` without a source."""
        found = self._view.attributes(number)
        if found is None and number:
            raise TideError(Code.NOT_CACHED, f"inode {number}")
        return found

    _live = attributes

    def _acl(self, number: int) -> bytes | None:
        found = self._view.xattr(number, acl.ACCESS)
        if found is None:
            raise TideError(Code.NOT_CACHED, f"the ACL of inode {number}")
        return None if found is ABSENT else found

    def _named(self, directory: int, name: bytes) -> Attributes | None:
        found = self._view.lookup(directory, name)
        if found is None:
            raise TideError(Code.NOT_CACHED, f"{name!r} in directory {directory}")
        return None if found is ABSENT else self.attributes(found)
