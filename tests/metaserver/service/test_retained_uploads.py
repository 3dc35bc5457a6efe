"""A staging file outlives its session, but only for the machine that wrote it."""

from tidefs.fs.errors import Code
from tidefs.fs.limits import UPLOADS_RETAINED_MAX
from tidefs.fs.messages import meta
from tidefs.fs.messages.access import Access
from tidefs.metaserver.sessions.orphan_reaper import RetainedUploads
from tidefs.tests.metaserver.live import Client
from tidefs.tests.metaserver.service.guarded import server  # noqa: F401 - a fixture
from tidefs.tests.metaserver.service.limited_tree import (  # noqa: F401 - a fixture
    ANNA,
    error,
    read,
    tree,
)
from tidefs.tests.metaserver.service.request_steps import _gone


async def staged(client, directory):
    made = await client.change(meta.CreateUnnamed(directory, 0o600, ANNA, ANNA, 0, False))
    await client.change(meta.SetAttributes(made.attributes.inode, size=5))
    return made.attributes.inode


async def next_session(client):
    await client.call(meta.CloseSession(client.session))
    client = Client(client.server)
    await client.open_session()
    return client


async def test_only_the_writing_machine_can_resume_an_upload(tree):  # noqa: F811
    user = await tree.machine()
    inode = await staged(user, tree.inner)
    await user.call(meta.KeepUpload(inode))
    user = await next_session(user)
    other = await tree.machine(Access(22, "other", uid=ANNA, groups=[ANNA]))
    assert await error(other, meta.KeepUpload(inode)) is Code.STALE_HANDLE
    assert await error(tree.owner, meta.KeepUpload(inode)) is Code.INVALID
    await other.call(meta.DiscardUpload(inode))
    assert (await user.call(meta.KeepUpload(inode))).attributes.size == 5
    assert await error(user, read(inode)) is None
    await user.call(meta.Release([inode]))
    await user.call(meta.DiscardUpload(inode))
    await _gone(tree.owner, inode)


async def test_file_that_a_session_falsely_reports_as_open_is_not_retained(tree):  # noqa: F811
    inode = await staged(tree.owner, tree.beside)
    limited = await tree.limited_to(tree.top)
    await limited.resume([inode])
    assert await error(limited, meta.KeepUpload(inode)) is Code.STALE_HANDLE


def test_machine_with_too_many_uploads_loses_its_own_oldest():
    uploads = RetainedUploads()
    uploads.retain(1, 5_000, 0)
    lost = [uploads.retain(2, inode, 0) for inode in range(UPLOADS_RETAINED_MAX + 1)]
    assert lost == [[]] * UPLOADS_RETAINED_MAX + [[0]]
    assert uploads.machine_of(5_000) == 1
