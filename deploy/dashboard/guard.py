"""Decides which requests reach the dashboard. Every request passes through ``Guard``.

The page sends the secret in the header Authorization, and stores it for its origin, which includes
the port. A cookie would also go to every other server on 127.0.0.1 (RFC 6265, section 8.5). A link
cannot set a header, so a download carries a ticket, which is valid for one URL and a short time.
"""

import hmac
import re
from collections.abc import Collection

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ...fs.ports.clock import Clock, elapsed_ns
from ...fs.ports.randomness import Randomness
from .web import parameters, refusal

SECRET_BYTES = 24
TICKET_MS = 60_000
STATIC = "/static/"
"""The scripts and styles of the release. They contain nothing about a cluster."""

_LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d{1,5})?", re.IGNORECASE)
"""Any port is valid, because ``ssh -L`` may forward another one."""
_TICKET = re.compile(rb"(.*)&ticket=(\d{1,20})\.([0-9a-f]{64})")
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
    " base-uri 'none'; form-action 'none'; frame-ancestors 'none';"
    " require-trusted-types-for 'script'; trusted-types 'none'"
)
_HEADERS = [
    (b"content-security-policy", _POLICY.encode()),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"cache-control", b"no-store"),
]

NO_SECRET = "the secret is missing or wrong: open the URL that `tidefs dashboard` has printed"
READ_ONLY = "this dashboard is read-only: start `tidefs dashboard` with --allow-changes"
OTHER_HOST = "the dashboard answers only as 127.0.0.1 or localhost: forward its port with ssh -L"
OTHER_ORIGIN = "the dashboard refuses requests from the pages of other sites"


class DashboardSecret:
    """The secret of one run, and the tickets that derive from it."""

    def __init__(self, randomness: Randomness, clock: Clock) -> None:
        self.text = randomness.bytes(SECRET_BYTES).hex()
        self._clock = clock

    def matches(self, text: str) -> bool:
        """Compare in constant time."""
        return hmac.compare_digest(text.encode(errors="replace"), self.text.encode())

    def with_ticket(self, url: str) -> str:
        """Append a ticket to a URL that consists of a path and a query."""
        until_ms = str(self._now_ms() + TICKET_MS)
        return f"{url}&ticket={until_ms}.{self._signature(until_ms.encode(), url.encode())}"

    def has_ticket(self, url: bytes) -> bool:
        """Whether a URL ends with its own ticket, which has not expired."""
        if (found := _TICKET.fullmatch(url)) is None:
            return False
        signed, until_ms, signature = found.groups()
        is_genuine = hmac.compare_digest(signature, self._signature(until_ms, signed).encode())
        return is_genuine and self._now_ms() < int(until_ms)

    def _signature(self, until_ms: bytes, url: bytes) -> str:
        return hmac.digest(self.text.encode(), until_ms + b" " + url, "sha256").hex()

    def _now_ms(self) -> int:
        return elapsed_ns(self._clock) // 1_000_000


class Guard:
    """ASGI middleware. Any method other than GET and HEAD counts as a change, except on the paths
    in ``harmless``. ``frame`` is the HTML of the page, which has no data."""

    def __init__(
        self,
        app: ASGIApp,
        secret: DashboardSecret,
        frame: bytes,
        *,
        allow_changes: bool,
        harmless: Collection[str],
    ) -> None:
        self._app = app
        self._secret = secret
        self._frame = frame
        self._allow_changes = allow_changes
        self._harmless = harmless

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message.get("headers", ()), *_HEADERS]
            await send(message)

        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
        elif scope["type"] == "http":
            responder = self._refusal(Request(scope)) or self._app
            await responder(scope, receive, send_with_headers)
        else:
            await send({"type": "websocket.close"})

    def _refusal(self, request: Request) -> Response | None:
        headers = request.headers
        path = request.scope["path"]
        reads = request.method in ("GET", "HEAD")
        if not _LOOPBACK.fullmatch(headers.get("host", "")):  # DNS rebinding
            return refusal(403, OTHER_HOST)
        if _is_foreign(headers, may_be_linked=reads and path == "/"):
            return refusal(403, OTHER_ORIGIN)
        if reads and path.startswith(STATIC):
            return None
        if not self._is_authorized(request, reads):
            # After a reload, the script of the frame has the secret, although the URL has none.
            is_page = reads and path == "/"
            refused = Response(self._frame, 401, media_type="text/html") if is_page else None
            refused = refused or refusal(401, NO_SECRET)
            refused.headers["www-authenticate"] = "Bearer"
            return refused
        if not (reads or self._allow_changes or path in self._harmless):
            return refusal(403, READ_ONLY)
        return None

    def _is_authorized(self, request: Request, reads: bool) -> bool:
        scheme, _, text = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer":
            return self._secret.matches(text)
        scope = request.scope
        if scope["path"] == "/":
            return reads and self._secret.matches(parameters(request).get("secret", ""))
        return reads and self._secret.has_ticket(scope["raw_path"] + b"?" + scope["query_string"])


def _is_foreign(headers: Headers, *, may_be_linked: bool) -> bool:
    """Whether the page of another origin has sent the request. Browsers omit Origin for images,
    scripts and links, but send Sec-Fetch-Site (W3C, Fetch Metadata Request Headers)."""
    own = f"http://{headers['host']}".lower()
    if any(origin.lower() != own for origin in headers.getlist("origin")):
        return True
    if may_be_linked and headers.get("sec-fetch-dest") == "document":
        return False
    return headers.get("sec-fetch-site", "none") not in ("none", "same-origin")
