"""Operations on referrals: LinkVolume and SetContact."""

from msgspec.structs import replace

from ....fs.attributes import referral_mark
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.referrals import Contact, LinkVolume, Location, SetContact
from ....fs.messages.volumes import VolumeState
from ....fs.replicated_limits import CONTACT_MAX_BYTES
from ....fs.snapshot_inodes import EXTENDED_FIRST
from ..effects import Context
from ..records import VolumeRecord
from ..tables.catalog import Tables
from ..tables.inode import Inode
from ..tables.referrals import StateRecord
from . import volumes
from .checks import check_mode, check_owner
from .registry import Perform, operation


@operation(LinkVolume)
def link_volume(tables: Tables, request: LinkVolume, payload: Buffer) -> Perform:
    """Apply ``LinkVolume``."""
    check_mode(request.mode)
    check_owner(request.uid, request.gid)
    check_location(request.location)
    if request.location.contact.cluster == tables.totals.cluster:
        raise TideError(Code.INVALID, "a referral must lead to another cluster")
    volumes.check_new_name(tables, request.name)
    check_not_linked(tables, request.location)
    directory = volumes.mount_directory(tables, request.parent, request.entry)

    def perform(context: Context) -> Message:
        root = new_referral(tables, request.name, request, request.location, context)
        volumes.mount(tables, root, directory, request.entry, context)
        return Done()

    return perform


@operation(SetContact)
def set_contact(tables: Tables, request: SetContact, payload: Buffer) -> Perform:
    """Apply ``SetContact``."""
    check_contact(request.contact)
    record = tables.volume_states.get(request.root)
    location = None if record is None else record.location
    if location is None or location.contact.cluster != request.contact.cluster:
        raise TideError(Code.INVALID, f"volume {request.root} is no referral to that cluster")
    root = tables.inodes.require(request.root)

    def perform(context: Context) -> Message:
        refer(tables, root, replace(location, contact=request.contact), context)
        return Done()

    return perform


def new_referral(
    tables: Tables, name: str, like: LinkVolume | Inode, location: Location, context: Context
) -> Inode:
    """Create a referral with the owner and the permissions of ``like``. The caller mounts it."""
    volume = VolumeRecord(tables.totals.next_inode, name)
    root = volumes.new_root(tables, volume, like.mode, like.uid, like.gid, context)
    refer(tables, root, location, context)
    return root


def refer(tables: Tables, root: Inode, location: Location, context: Context) -> None:
    """Give a referral a location and a new epoch."""
    record = StateRecord(root.number, VolumeState.REFERRAL, context.time_ns, location=location)
    tables.volume_states.put(record)
    root.caching = referral_mark(context.log_index)
    root.changed(context.time_ns)
    tables.inodes.put(root)


def check_not_linked(tables: Tables, location: Location) -> None:
    """Linux allows only one path to a directory (``d_splice_alias`` in fs/dcache.c)."""
    for record in tables.volume_states.all():
        if record.location is not None and record.location.key == location.key:
            name = tables.volumes.get(record.root).name
            raise TideError(Code.IN_USE, f"that volume is linked already, as volume {name}")


def check_location(location: Location) -> None:
    check_contact(location.contact)
    volumes.check_volume_name(location.volume)
    if not 0 < location.root < EXTENDED_FIRST:
        raise TideError(Code.INVALID, f"inode {location.root} cannot be the root of a volume")


def check_contact(contact: Contact) -> None:
    """Clients use the id as a file name, and print the other texts."""
    text = " ".join([contact.cluster, contact.directory, *contact.addresses])
    if len(text.encode()) > CONTACT_MAX_BYTES or any(character < " " for character in text):
        detail = f"the addresses of a cluster are at most {CONTACT_MAX_BYTES} bytes of plain text"
        raise TideError(Code.INVALID, detail)
    if not (contact.cluster.isascii() and contact.cluster.replace("-", "").isalnum()):
        raise TideError(Code.INVALID, f"{contact.cluster!r} cannot be the id of a cluster")
    if not contact.addresses:
        raise TideError(Code.INVALID, "a cluster needs an address")
