"""The routes of the pages Files and Trash."""

from functools import partial

from starlette.requests import Request
from starlette.routing import Route

from ...admin.results import Volume
from ..context import Context
from ..web import get, post
from . import browsing, downloads, trash, versions
from .restores import Restores


def routes(context: Context) -> list[Route]:
    """The routes below /api/files/."""
    restores = Restores(context)

    async def volumes(request: Request) -> list[Volume]:
        found = await context.admin.list_volumes()
        return [
            volume for volume in found if not (volume.removed or volume.state in browsing.ELSEWHERE)
        ]

    return [
        get("/api/files/volumes", volumes),
        get("/api/files/entry", partial(browsing.entry, context)),
        get("/api/files/versions", partial(versions.versions, context)),
        get("/api/files/readable", partial(downloads.check, context)),
        get("/api/files/download", partial(downloads.download, context)),
        get("/api/files/trash", partial(trash.deleted, context)),
        get("/api/files/restores", restores.listed),
        post("/api/files/restores/snapshot", restores.from_snapshot),
        post("/api/files/restores/trash", restores.from_trash),
        post("/api/files/restores/end", restores.end),
    ]
