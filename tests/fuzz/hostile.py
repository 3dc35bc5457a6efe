"""Well-formed but hostile requests, derived from the registry of messages and their field types.

A request is first built from values of earlier replies, so that it passes the first checks. Then up
to three of its values are replaced by hostile ones. A new kind of request needs no change here; add
its fields to ``_plausible`` if too few such requests succeed.
"""

from functools import cache

import msgspec
from msgspec import inspect
from tidefs.fs import acl
from tidefs.fs import snapshot_inodes as views
from tidefs.fs.attributes import MODE_XATTR
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.fingerprints import new_digest
from tidefs.fs.limits import CHUNK_BYTES, FRAME_HEADER_MAX_BYTES, INLINE_MAX_BYTES, LOCK_END
from tidefs.fs.messages import chunk, meta, modlog
from tidefs.fs.messages.base import Embedded, Notice
from tidefs.tests.rights_table import asked
from tidefs.tests.sim.harness.ports import EPOCH_NS

NUMBERS = sorted(
    number
    for bits in (0, 8, 12, 16, 26, 31, 32, 39, 42, 53, 54, 55, 62, 63, 64)
    for near in (-1, 0, 1)
    for number in ((1 << bits) + near, -(1 << bits) + near)
    if -(1 << 63) <= number < 1 << 64
)
EXTREMES = (-(1 << 63), -1, 0, (1 << 63) - 1, 1 << 63, (1 << 64) - 1)
NAMES = (
    b"",
    b".",
    b"..",
    b"/",
    b"a/b",
    b"a\0b",
    b"\xff\xfe",
    b"\n",
    b"a.~1~",
    b"a.~0~",
    b"%s{}",
    *sorted(views.HIDDEN),
    *(b"n" * length for length in (254, 255, 256, 495, 503, 512, 4096, 70_000)),
    b"user.",
    b"user." + b"x" * 250,
    b"user." + b"x" * 600,
    b"security.capability",
)
TEXTS = ("", " ", "a/b", "\0", "é" * 64, "\U0001f30a" * 200, "t" * 70_000, "tcp:x", "unix:")
XATTRS = (b"user.a", b"user.b", b"trusted.a", MODE_XATTR, *sorted(acl.NAMES))
ACL = acl.encode(
    [acl.AclEntry(tag, 7) for tag in (acl.Tag.USER_OBJ, acl.Tag.GROUP_OBJ, acl.Tag.OTHER)]
)
LENGTHS = (0, 2, 65, 257, 1_025, 20_000)
_DIRECTORIES = {"parent", "new_parent", "directory", "root", "volume"}
_INODES = {"inode", "inodes", "source", "open_inodes", "claims", "overwritten"}
_PARTS = chunk.DescribeReplica, chunk.SetVersion, chunk.CopyChunk
_RECORDS = inspect.StructType | inspect.NamedTupleType
_SMALL = {
    "first",
    "index",
    "flags",
    "serial",
    "fence",
    "base",
    "cookie",
    "umask",
    "start",
    "ended",
    "device",
    "offset",
}


def kinds():
    """Every request that can be sent to a server and is answered."""
    found = [kind for kind in asked().values() if not issubclass(kind, Notice)]
    return sorted(found, key=lambda kind: kind.METHOD)


@cache
def _fields(kind):
    return inspect.type_info(kind).fields


class Hostile:
    """The requests of one client. ``user``: the uid and gid that it usually names."""

    def __init__(self, numbers, user):
        self._numbers = numbers
        self._user = user
        self.session = 0
        self._entries = []
        """(directory, name, attributes)"""
        self._chunks = []
        """(attributes, chunk location, capability)"""
        self._seen = {}
        """The numbers in replies, by the name of their field."""
        self._log = modlog.LogBegun(0, 0, 0)
        self._batch = self._made = 0

    # --- what the client knows

    def learn(self, request, reply):
        """Remember what later requests can refer to."""
        if isinstance(reply, meta.EntryReply):
            self._entries.append((request.parent, request.name, reply.attributes))
        elif isinstance(reply, meta.Removed | meta.RenameDone):
            old = request.parent, request.name
            self._entries = [one for one in self._entries if one[:2] != old] or self._entries
            if isinstance(reply, meta.RenameDone):
                self._entries.append((request.new_parent, request.new_name, reply.attributes))
        elif isinstance(reply, meta.Listing):
            self._entries += [(request.inode, one.name, one.attributes) for one in reply.entries]
        elif isinstance(request, meta.CreateUnnamed):
            self._entries.append((request.parent, b"a", reply.attributes))
        elif isinstance(reply, meta.Layout):
            places = zip(reply.chunks[:2], reply.capabilities, strict=False)
            self._chunks += [(reply.attributes, *place) for place in places]
        elif isinstance(reply, modlog.LogBegun):
            self._log, self._batch, self._made = reply, 0, 0
        elif isinstance(reply, modlog.Reintegrated) and request.log == self._log.log:
            self._batch = request.batch
        for name, value in msgspec.structs.asdict(reply).items():
            if type(value) is int:
                self._seen.setdefault(name, []).append(value)

    # --- requests

    def request(self, kind):
        """A request of this kind, and its payload."""
        while True:
            fields, leaves = self._plausible_fields(kind)
            for _ in range(self._numbers.choice((0, 0, 0, 1, 1, 1, 1, 2, 3)) if leaves else 0):
                holder, at, info = self._numbers.choice(leaves)
                holder[at] = self._hostile(info, holder[at])
            packed = pack(fields)
            if len(packed) < FRAME_HEADER_MAX_BYTES - 100:
                request = convert(kind, unpack(packed))
                return request, self._payload(request)

    def _payload(self, request):
        length = 0
        if isinstance(request, meta.Commit):
            length = sum(patch.length for patch in request.patches)
        elif isinstance(request, modlog.Reintegrate):
            length = sum(made.payload_bytes for made in request.changes)
        elif isinstance(request, chunk.WriteChunk):
            length = 10
        elif isinstance(request, meta.Unlink | meta.RemoveDirectory):
            length = self._numbers.choice((0, 4))
        if not 0 <= length <= 100_000 or self._numbers.random() < 0.03:
            length = self._numbers.choice((0, 1, INLINE_MAX_BYTES + 1))
        return b"h" * length

    def _plausible_fields(self, kind, leaves=None):
        """The fields, and (list, position, type) of each value in them."""
        leaves = [] if leaves is None else leaves
        return self._struct(_fields(kind), self._subject(kind), leaves), leaves

    def _entry(self):
        """A random known directory entry, usually outside snapshots."""
        for _ in range(self._numbers.choice((1, 8, 8, 8))):
            entry = self._numbers.choice(self._entries)
            if not views.is_in_snapshot(entry[0]):
                break
        return entry

    def _subject(self, kind):
        """Values that belong together, by the name of their field."""
        choose = self._numbers.choice
        parent, name, attributes = self._entry()
        file, place, capability = choose(self._chunks[-6:] if choose((0, 1, 1)) else self._chunks)
        _, source, source_capability = choose(self._chunks)
        if kind in (meta.Commit, meta.GetLayout, meta.ResumeSession) and choose((0, 1)):
            attributes = file
        is_new = issubclass(kind, (*modlog.CREATING_CHANGES, meta.Link)) or not choose(range(8))
        if kind in (meta.SetXattr, meta.GetXattr, meta.RemoveXattr):
            name = choose(XATTRS)
        elif is_new:
            name = choose((b"a", b"b", b"c", b"d", b"new-%d" % len(self._entries)))
        subject = {
            "parent": parent,
            "name": name,
            "inode": attributes.inode,
            "change": attributes.change,
            "revision": attributes.change - attributes.data_version,
            "data_version": attributes.data_version,
            "inline_base": attributes.data_version,
            "handle": place.handle,
            "capability": capability,
            "index": place.index,
            "version": place.version + choose((0, choose(range(12)))),
            "source_version": 0,
            "seed": 0,
            "digest": new_digest(0).digest(),  # of a chunk without parts
            "source_handle": source.handle,
            "source_capability": source_capability,
            "log": self._log.log,
            "batch": self._batch + choose((1, 1, 1, 1, 0)),
            "session": self.session,
            "uid": self._user,
            "gid": self._user,
        }
        subject |= {"new_name": choose((b"a", b"b", self._entry()[1])), "count": 1}
        if place.replicas:
            replica = choose(place.replicas)
            subject |= {"server": replica.server, "addresses": replica.addresses}
        if kind is meta.GetLayout and self._log.first and not choose(range(4)):  # an unsent file
            subject["inode"] = self._log.first + self._made + 1
        if kind is meta.Commit:
            subject[choose(("patches", "chunks"))] = []
        return subject

    def _struct(self, fields, subject, leaves):
        made = [None] * len(fields)
        for at, field in enumerate(fields):
            has_default = field.default is not msgspec.NODEFAULT and field.name not in subject
            if has_default and self._numbers.random() < 0.6:
                made[at] = field.default
            else:
                made[at] = self._plausible(field.name, field.type, subject, leaves)
            leaves.append((made, at, field.type))
        return made

    def _plausible(self, name, info, subject, leaves):
        choose = self._numbers.choice
        if isinstance(info, inspect.UnionType):
            return self._plausible(name, choose(info.types), subject, leaves)
        if isinstance(info, _RECORDS):
            return self._nested(info, subject, leaves)
        if isinstance(info, inspect.ListType | inspect.VarTupleType | inspect.TupleType):
            return self._sequence(name, info, subject, leaves)
        if isinstance(info, inspect.IntType):
            return subject[name] if type(subject.get(name)) is int else self._number(name)
        if isinstance(info, inspect.BytesType):
            usual = {"value": (ACL, b"nfs", b"value"), "nonce": (self._numbers.randbytes(16),)}
            return subject.get(name) or choose(usual.get(name, (b"a", b"b", b"first")))
        return self._other(info)

    def _other(self, info):
        choose = self._numbers.choice
        if isinstance(info, inspect.EnumType):
            return choose([next(iter(info.cls)), choose(list(info.cls))]).value
        choices = {
            inspect.BoolType: (False, True),
            inspect.StrType: ("nfs", "one", "two"),
            inspect.FloatType: (0.0, 1.5, float("inf"), float("nan")),
            inspect.NoneType: (None,),
        }
        return choose(choices[type(info)])

    def _sequence(self, name, info, subject, leaves):
        if name in subject:
            return list(subject[name])
        if isinstance(info, inspect.TupleType):
            names = ("name", "inode") if name == "entries" else ("inode", "index", "handle")
            items = list(zip(names, info.item_types, strict=False))
            items += [(name, one) for one in info.item_types[len(items) :]]
        else:
            count = self._numbers.choice((1, 2, 4) if name in ("changes", "steps") else (0, 1, 1))
            items = [(name, info.item_type)] * count
        made = [self._plausible(*item, subject, leaves) for item in items]
        leaves += [(made, at, one) for at, (_, one) in enumerate(items)]
        return made

    def _nested(self, info, subject, leaves):
        """A message in a message. Steps, parts and changes hold whole requests."""
        choose = self._numbers.choice
        if info.cls in (meta.Step, Embedded):
            others = [one for one in kinds() if one not in (meta.Compound, chunk.Together)]
            kind = choose(others if info.cls is meta.Step else [*_PARTS, choose(others)])
            return [kind.METHOD, self._plausible_fields(kind, leaves)[0]]
        if info.cls is chunk.ChunkSource:
            names = ("handle", "version", "capability")
            subject = subject | {name: subject[f"source_{name}"] for name in names}
        elif info.cls is chunk.ChunkPart:
            subject = subject | {"source": 0, "source_offset": 0}
        if info.cls is not modlog.BatchedChange:
            return self._struct(info.fields, subject, leaves)
        kind, inode, length = choose(modlog.LOGGABLE_CHANGES * 3 + modlog.XATTR_CHANGES), 0, 0
        fields = self._plausible_fields(kind, leaves)[0]
        if kind in modlog.CREATING_CHANGES:
            self._made += 1
            inode = self._log.first + self._made
        elif kind is meta.Commit:
            length = sum(length for _, length in fields[kind.__struct_fields__.index("patches")])
        made = [kind.METHOD, fields, EPOCH_NS, length, inode, 0]
        leaves += [(made, at, inspect.IntType()) for at in (2, 2, 2, 3, 4, 4, 5)]
        return made

    def _number(self, name):
        choose = self._numbers.choice
        if name in _DIRECTORIES:
            return self._entry()[0]
        if name in _INODES:
            return choose((0, self._entry()[2].inode))
        if name.endswith("_ns"):
            return EPOCH_NS + choose((0, -(10**13), 10**13))
        if name in _SMALL:
            return choose((0, 0, 0, 1, 2))
        usual = {
            "length": (0, 1, 10),
            "mode": (0o777, 0o755, 0o600, 0o7777),
            "end": (LOCK_END, LOCK_END, 100, CHUNK_BYTES),
            "size": (0, 5, 100, 20_000, 3 * CHUNK_BYTES),
        }
        anything = (0, 1, 1, 2, 10, choose(self._entries)[2].inode)
        return choose(usual.get(name) or choose((self._seen.get(name), None)) or anything)

    def _hostile(self, info, plausible):
        choose = self._numbers.choice
        if isinstance(info, inspect.UnionType):
            one = choose(info.types)
            return plausible if isinstance(one, _RECORDS) else self._hostile(one, None)
        if isinstance(info, inspect.IntType):
            inode = choose(self._entries)[2].inode % views.EXTENDED_INODE_END
            view = choose((0, 1, 2, views.TRASH, views.TRASH + 1, *range(4_094, 4_098)))
            foreign = (views.inode_in(view, inode), inode, self._numbers.randrange(60))
            return choose(choose((NUMBERS, EXTREMES, foreign)))
        if isinstance(info, inspect.BytesType):
            return choose((*NAMES, ACL[:-1], ACL + ACL[4:], choose(self._chunks)[2]))
        if isinstance(info, inspect.StrType):
            return choose(TEXTS)
        if isinstance(info, inspect.ListType | inspect.VarTupleType):
            return self._hostile_list(info, plausible)
        is_composite = isinstance(info, _RECORDS | inspect.TupleType)
        return plausible if is_composite else self._other(info)

    def _hostile_list(self, info, plausible):
        length, start = self._numbers.choice(LENGTHS), self._numbers.choice((-1, 1, 1 << 40))
        if isinstance(info.item_type, inspect.IntType):
            return list(range(start, start + length))
        return list(plausible or ())[:1] * length
