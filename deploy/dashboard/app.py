"""Composes the pages, the static files and the guard into one ASGI application."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp

from ... import __version__
from ..fstest.semantics.style import TIMELINE
from . import clients, overview, semantics, volumes
from .context import Context
from .files.routes import routes as file_routes
from .guard import STATIC, DashboardSecret, Guard
from .web import body, get, post, refusal

PAGES: list[Callable[[Context], list[Route]]] = [
    overview.routes,
    volumes.routes,
    clients.routes,
    file_routes,
    semantics.routes,
]
"""Each function returns the routes of a page, and registers its feeds."""
HARMLESS = frozenset({"/api/ticket", semantics.COMPARE, semantics.RUN, semantics.CANCEL})
"""The POST requests that do not change the cluster."""

_DIRECTORY = Path(__file__).with_name("static")
_MEDIA_TYPES = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}


class _Link(msgspec.Struct):
    url: str


def application(context: Context, secret: DashboardSecret, *, allow_changes: bool) -> ASGIApp:
    """The application. It reads its static files once, so an upgrade cannot mix two releases."""
    frame = (_DIRECTORY / "index.html").read_bytes()
    files = {
        str(path.relative_to(_DIRECTORY)): (path.read_bytes(), _MEDIA_TYPES[path.suffix])
        for path in _DIRECTORY.rglob("*")
        if path.suffix in _MEDIA_TYPES
    }
    files["style/timeline.css"] = f".timeline {{\n{TIMELINE}}}\n".encode(), _MEDIA_TYPES[".css"]

    async def page(request: Request) -> Response:
        return Response(frame, media_type="text/html")

    async def static(request: Request) -> Response:
        if (found := files.get(request.path_params["name"])) is None:
            return refusal(404, "no such file")
        return Response(found[0], media_type=found[1])

    async def session(request: Request) -> dict[str, Any]:
        source = context.connection.target.name
        return {"source": source, "allow_changes": allow_changes, "version": __version__}

    async def ticket(request: Request) -> dict[str, str]:
        return {"url": secret.with_ticket((await body(request, _Link)).url)}

    routes = [
        Route("/", page),
        Route(STATIC + "{name:path}", static),
        get("/api/session", session),
        get("/api/events", context.feeds.events),
        post("/api/ticket", ticket),
        *(route for routes_of in PAGES for route in routes_of(context)),
    ]
    app = Starlette(routes=routes)
    return Guard(app, secret, frame, allow_changes=allow_changes, harmless=HARMLESS)
