"""Reads the snapshots of a state."""

import pytest
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta
from tidefs.metaserver.state.read_requests import READS


def ask(state, request):
    return READS[type(request)](state, request)


def in_snapshot(state, name, directory=1):
    """The inode of a snapshot, by its path."""
    found = ask(state, meta.Lookup(directory, b".snapshots")).message.attributes.inode
    return ask(state, meta.Lookup(found, name)).message.attributes.inode


def listed(state, directory):
    return [one.name for one in ask(state, meta.ReadDirectory(directory, 0, 100)).message.entries]


def refused(call, *arguments):
    with pytest.raises(TideError) as caught:
        call(*arguments)
    return caught.value.code
