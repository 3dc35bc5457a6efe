"""Reads of the attributes and the contents of inodes in the trash. Does no I/O."""

from typing import Any

import msgspec

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.messages import meta
from ...fs.messages.base import Message, Request
from .machine import State


def read_contents(
    state: State, request: Request[Any], inode: int, attributes: Attributes
) -> tuple[Message, Buffer]:
    """Answer a read of the attributes or the content of an inode in the trash."""
    if isinstance(request, meta.GetAttributes):
        return meta.Node(attributes), b""
    if attributes.kind is Kind.DIRECTORY:
        raise TideError(Code.IS_A_DIRECTORY, f"inode {attributes.inode}")
    if isinstance(request, meta.ReadLink):
        return meta.Target(state.read_link(inode)), b""
    if isinstance(request, meta.GetExtents):
        extents = state.extents(inode, request.offset)
        return msgspec.structs.replace(extents, attributes=attributes), b""
    _, inline = state.content(inode)
    return meta.Content(attributes, inline is not None), inline or b""
