"""Histories of calls on a small tree. Each write has a token that no other write has."""

from contextlib import suppress
from itertools import product

from tidefs.fs import acl
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.tests.readers import OTHER_GROUP, OWN_GROUP, Access

OWNER = 1000, OWN_GROUP
TREE = "write a", "write b", "chmod b 600", "mkdir d 700", "write d/c", "mkdir e 755"
CALLS = (
    "write a",
    "append a",
    "record a",
    "write d/c",
    "write n",
    "rm a",
    "rm d",
    "mv a n",
    "mv b a",
    "mv d/c a",
    "mv d n",
    "ln a n",
    "mkdir n 700",
    "chmod a 600",
    "chmod d 755",
)
"""The calls of the exhaustive check. ``append`` adds a line, and ``record`` binary data."""
APPENDS = "append", "record"
PATHS = "a", "a", "b", "n", "a~", "d", "e", "d/c", "d/c", "d/n", "e/c", "n/c", "e/n", "b-wal"
PRIVATE_TREE = (
    *("mkdir p 750", "mkdir p/q 700", "write p/q/h", "ln p/q/h d/h"),
    *("write p/f", "chmod p/f 640"),
)
"""Extends ``TREE`` by a directory for a group, a private one in it, and a hard link."""
PRIVATE_CALLS = (
    *("write d/h", "write p/f", "write p/n", "rm d/h"),
    *("chmod d 755", "chmod p 755", "chmod p 700", "chmod p/q 755", "chmod p/f 644"),
    *(f"chgrp p {OTHER_GROUP}", f"chgrp p {OWN_GROUP}", f"chgrp p/f {OTHER_GROUP}"),
    *("acl p", "acl p/q", "acl p/f"),
    *("mv p/q e/q", "mv p/f d/f", "ln p/f n", "mv d/h p/n"),
)
"""The calls of the exhaustive check of privacy. ``acl`` lets one more user read."""


def short_histories(length, calls=CALLS):
    """All histories of up to ``length`` calls."""
    return [one for count in range(length + 1) for one in product(calls, repeat=count)]


def access_of(tables, inode):
    """The permissions of a stored inode."""
    return Access.of(inode.mode, inode.gid, dict(tables.xattrs.of(inode.number)).get(acl.ACCESS))


def random_history(random, paths, scale=1):
    """At least three calls, among them the three ways to save a file."""
    calls = []
    for _ in range(scale * random.randint(3, 7)):
        one, other = random.choices(paths, k=2)
        calls += random.choice(
            [
                *[[f"{verb} {one}"] for verb in ("write", "write", *APPENDS, "rm", "xattr")],
                *[[f"{verb} {one} {other}"] for verb in ("mv", "mv", "ln", "swap")],
                *[[f"{verb} {one} {random.choice((700, 755))}"] for verb in ("mkdir", "chmod")],
                [f"write {one}.new", f"mv {one}.new {one}"],
                [f"mv {one} {one}~", f"write {one}", f"rm {one}~"][: random.randint(2, 3)],
                [f"rm {one}", f"write {one}"],
            ]
        )
    return tuple(calls)


def play(machine, calls, author, after_each=lambda: None, first=0):
    """Make the calls that are possible. Return those calls. ``first``: the first token's number."""
    made = []
    for at, call in enumerate(calls, first):
        with suppress(TideError):
            end = "\0\n" if call.startswith("record") else "\n"
            _call(machine, f"{author}{at}{end}".encode(), *call.split())
            made.append(call)
            after_each()
    return tuple(made)


def _entry(machine, path):
    directory, (*parents, name) = ROOT, path.encode().split(b"/")
    for parent in parents:
        directory = machine.tables.inodes.linked_directory(
            machine.tables.names.resolve(directory, parent)
        ).number
    return directory, name


def _call(machine, token, verb, path, other=""):
    entry = _entry(machine, path)
    inode = machine.tables.names.resolve(*entry)
    if verb == "mkdir":
        machine.do(meta.MakeDirectory(*entry, int(other, 8), *OWNER))
    elif verb in ("write", *APPENDS):
        inode = (
            inode
            or machine.do(
                meta.Create(*entry, Kind.FILE, 0o644, *OWNER, 0, False, False)
            ).attributes.inode
        )
        machine.tables.inodes.file(inode)
        machine.write(
            inode, machine.read(inode) * (verb in APPENDS) + token, is_append=verb in APPENDS
        )
    elif not inode:
        raise TideError(Code.NO_ENTRY)
    elif verb == "rm":
        _remove(machine, entry, inode)
    elif verb == "ln":
        machine.do(meta.Link(inode, *_entry(machine, other)))
    elif verb == "chmod":
        machine.do(meta.SetAttributes(inode, mode=int(other, 8)))
    elif verb == "chgrp":
        machine.do(meta.SetAttributes(inode, gid=int(other)))
    elif verb == "acl":
        wider = access_of(machine.tables, machine.tables.inodes.get(inode)).with_guest()
        machine.do(meta.SetXattr(inode, acl.ACCESS, wider.encoded_acl(), 0))
    elif verb == "xattr":
        machine.do(meta.SetXattr(inode, b"user.x", token, 0))
    else:
        machine.do(
            meta.Rename(
                *entry, *_entry(machine, other), meta.RenameFlags.EXCHANGE * (verb == "swap")
            )
        )


def _remove(machine, entry, inode):
    is_directory = machine.tables.inodes.get(inode).kind is Kind.DIRECTORY
    for one in list(machine.tables.names.listing(inode, 0)):
        _remove(machine, (inode, one.name), one.inode)
    machine.do((meta.RemoveDirectory if is_directory else meta.Unlink)(*entry))
