"""Streams a file to the browser, only as a download.

The response announces its length, and its last piece is sent only if the file is unchanged. After
any failure the connection closes early, so that the browser reports a failed download.
"""

import errno
import logging
import re
from urllib.parse import quote

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ....client.api.async_file import AsyncFile
from ....client.api.results import Stat
from ....fs.limits import API_REQUEST_MAX_BYTES
from ...admin.tasks import background
from ...api.connect.connecting import TIMEOUT_S
from ..context import Context
from ..web import message_of, refusal, status_of
from .places import BrowsedPath, connected

log = logging.getLogger(__name__)

PIECE_BYTES = API_REQUEST_MAX_BYTES
PIECES_PER_CHECK = 16
"""After so many pieces, a download checks whether the file has changed."""
_UNSAFE = re.compile("[\0-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, changes of direction, and bytes that are not UTF-8."""


async def check(context: Context, request: Request) -> dict[str, int]:
    """Read the start of a file. A page calls this first, because a browser does not show the
    message of a refused download."""
    place = BrowsedPath.of(request)
    async with connected(context, place) as fs, await fs.open(place.path) as file:
        await file.read_at(0, 1)
        return {"size": (await file.stat()).st_size}


async def download(context: Context, request: Request) -> Response:
    """The contents of a regular file."""
    return _Download(context, BrowsedPath.of(request))


class _Download(Response):
    """Holds its connection only while it is being sent."""

    def __init__(self, context: Context, place: BrowsedPath) -> None:
        super().__init__()
        self._context = context
        self._place = place
        self._has_started = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            async with background() as nursery:
                nursery.start_soon(_cancel_at_disconnect, receive, nursery.cancel_scope)
                async with (
                    connected(self._context, self._place, TIMEOUT_S) as fs,
                    await fs.open(self._place.path) as file,
                ):
                    await self._send(file, send, with_body=scope["method"] != "HEAD")
        except (OSError, ValueError) as error:
            if self._has_started:
                log.warning("a download has failed: %r", message_of(error))
            else:
                await refusal(status_of(error), message_of(error))(scope, receive, send)

    async def _send(self, file: AsyncFile, send: Send, *, with_body: bool) -> None:
        status = await file.stat()
        size = status.st_size if with_body else 0
        for count, offset in enumerate(range(0, max(1, size), PIECE_BYTES), 1):
            wanted = min(PIECE_BYTES, size - offset)
            piece = await file.read_at(offset, wanted)
            is_last = offset + wanted == size
            is_due = is_last or count % PIECES_PER_CHECK == 0
            if len(piece) < wanted or (is_due and (await file.stat()).version != status.version):
                raise OSError(
                    errno.ESTALE,
                    "the file has changed during the download: repeat the download, or download"
                    " the file from a snapshot",
                    file.name,
                )
            if not self._has_started:
                self._has_started = True
                headers = _headers(self._place.path.name, status)
                await send({"type": "http.response.start", "status": 200, "headers": headers})
            await send({"type": "http.response.body", "body": piece, "more_body": not is_last})


async def _cancel_at_disconnect(receive: Receive, scope: trio.CancelScope) -> None:
    """Hypercorn ignores what is sent after a disconnect, so the download would read on."""
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


def _headers(name: str, status: Stat) -> list[tuple[bytes, bytes]]:
    """Without a strong validator, some versions of Chromium accept a short body as complete
    (HandleRequestCompletionStatus in content/browser/download/download_utils.cc)."""
    headers = {
        "content-type": "application/octet-stream",
        "content-disposition": f"attachment; filename*=UTF-8''{quote(_UNSAFE.sub('_', name))}",
        "content-length": str(status.st_size),
        "content-security-policy": "sandbox",
        "etag": f'"{status.version}"',
        "accept-ranges": "none",
    }
    return [(key.encode(), value.encode()) for key, value in headers.items()]
