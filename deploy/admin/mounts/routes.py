"""Tells the process of a mount how this user reaches a member cluster."""

import msgspec

from ....client.mount.request import Route
from ....fs.access.keyring import Keyring, keyring_directory, limits_in
from ....fs.errors import Code, TideError
from ....fs.messages.referrals import Contact
from ...terminal.exits import Failure
from ..leader.member_clusters import Applicant, lacks_access, member_target


class MountRoutes:
    """Implements ``Resolver``."""

    def __init__(self, applicant: Applicant) -> None:
        self._applicant = applicant

    def route(self, contact: Contact, volume: str) -> Route:
        try:
            target = member_target(contact, self._applicant, volume)
            identity = target.connection_settings.identity
            return Route(
                target.metaserver_addresses(),
                target.source,
                identity,
                target.memory(),
                Keyring(keyring_directory()).access_of(identity),
                limits_in(identity).read_only,
            )
        except (Failure, OSError, msgspec.DecodeError) as error:
            raise TideError(Code.BAD_CONFIG, str(error)) from None

    def lacks_access(self, contact: Contact, volume: str) -> str:
        return lacks_access(contact, self._applicant, volume)
