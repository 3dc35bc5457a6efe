"""The owners and the requests of tests of quotas and budgets."""

from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.fs.messages.quotas import Owner, OwnerKind, ReserveBudgets

USER, GROUP = Owner(ROOT, OwnerKind.USER, 1), Owner(ROOT, OwnerKind.GROUP, 2)
"""The owners of what the fixture creates."""


def chunked(cluster, inode, size, handle):
    base = cluster.state.attributes(inode).data_version
    return meta.Commit(inode, size, None, [], [meta.NewChunk(0, handle, 1)], base, False)


def in_session(cluster, session, request):
    cluster.sequence += 1
    return cluster.apply(request, session=session, sequence=cluster.sequence)


def reserve(cluster, session):
    return dict(in_session(cluster, session, ReserveBudgets([USER], False)).granted)[USER]
