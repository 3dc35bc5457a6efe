"""Builds the changes that a write-back log sends."""

from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.messages.meta import Create
from tidefs.fs.messages.modlog import BatchedChange

THEN = 77


def made(request, **more):
    return BatchedChange(request.METHOD, unpack(pack(request)), THEN, **more)


def create(name, parent=1):
    return Create(parent, name, Kind.FILE, 0o644, 1, 2, 0, True, False)
