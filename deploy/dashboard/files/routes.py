"""The routes of the pages Files and Trash."""

from functools import partial

from starlette.requests import Request
from starlette.routing import Route

from ...admin.results import TrashListing, Volume
from ..context import Context
from ..web import get, post
from . import browsing, downloads, versions
from .places import BrowsedPath, number
from .restores import Restores

TRASH_PAGE_ENTRIES = 100


def routes(context: Context) -> list[Route]:
    """The routes below /api/files/."""
    restores = Restores(context)

    async def volumes(request: Request) -> list[Volume]:
        found = await context.admin.list_volumes()
        return [
            volume for volume in found if not (volume.removed or volume.state in browsing.ELSEWHERE)
        ]

    async def trash(request: Request) -> TrashListing:
        place = BrowsedPath.of(request)
        return await context.admin.list_trash(
            place.path,
            volume=place.volume,
            trees=True,
            newest=TRASH_PAGE_ENTRIES,
            skip=number(request, "skip"),
            as_user=True,
        )

    return [
        get("/api/files/volumes", volumes),
        get("/api/files/entry", partial(browsing.entry, context)),
        get("/api/files/versions", partial(versions.versions, context)),
        get("/api/files/readable", partial(downloads.check, context)),
        get("/api/files/download", partial(downloads.download, context)),
        get("/api/files/trash", trash),
        get("/api/files/restores", restores.listed),
        post("/api/files/restores/snapshot", restores.from_snapshot),
        post("/api/files/restores/trash", restores.from_trash),
        post("/api/files/restores/end", restores.end),
    ]
