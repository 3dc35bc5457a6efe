"""A metaserver with access control, and its callers."""

from hashlib import sha256

import msgspec
import pytest
from tidefs.fs.access.identity_files import AUTHORITY, AUTHORITY_KEY, AuthorityFiles
from tidefs.fs.errors import TideError
from tidefs.fs.messages import access, snapshots, volumes
from tidefs.fs.messages.hello import CLIENT
from tidefs.fs.ports.replace_file import replace_file
from tidefs.fs.tls.certificates import new_authority
from tidefs.tests.metaserver.gated_disk import GatedDisk
from tidefs.tests.metaserver.live import CLUSTER, Client, Metaserver, eventually
from tidefs.tests.rights_table import ANN, LIMITED, Vouching, speakers

SPEAKERS = speakers(CLUSTER)
SECRET = b"of a token"
SNAPSHOT = 1


class Guarded(Metaserver):
    """A metaserver of a secured cluster."""

    def __init__(self, directory, nursery):
        super().__init__(directory, nursery)
        self.network = Vouching()

    def ports(self):
        return super().ports()._replace(network=self.network)

    async def reach(self, column):
        """Connect as the caller of ``column``, with a session if it is a limited machine."""
        self.network.principal = principal = SPEAKERS[column]
        caller = Client(self)
        if column in LIMITED:
            await caller.open_session()
        else:
            role, server = (principal.role or CLIENT), principal.number
            caller.peer = await self.connect(role=role, server=server)
            caller.session = 0
        return caller


@pytest.fixture
async def server(tmp_path, nursery):
    made = Guarded(tmp_path, nursery)
    disk, authority = GatedDisk(), new_authority(CLUSTER)
    for name, text in ((AUTHORITY, authority.certificate), (AUTHORITY_KEY, authority.key)):
        await replace_file(disk, name, [text])
    made.access = AuthorityFiles(disk)
    await made.start()
    made.owner = await made.client()
    settings = volumes.Settings()
    volume = volumes.CreateVolume("elsewhere", 1, b"elsewhere", 0o777, 0, 0, settings)
    elsewhere = (await made.owner.change(volume)).root

    await made.owner.change(ANN)

    async def is_secured():
        try:
            for one in LIMITED.values():
                its = elsewhere if one.name == "elsewhere" else 0
                await made.owner.change(access.AddAccess(msgspec.structs.replace(one, volume=its)))
            invited = access.Access(6, "invited", token=sha256(SECRET).digest())
            await made.owner.change(access.AddAccess(invited))
        except TideError:  # the leader has not imported the authority yet
            return False
        return True

    await eventually(is_secured)
    snapshot = await made.owner.change(snapshots.CreateSnapshot(1, b"first"))
    assert snapshot.number == SNAPSHOT
    return made
