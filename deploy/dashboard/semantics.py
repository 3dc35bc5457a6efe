"""The Semantics page: runs one litmus test at a time, and publishes its timelines to all tabs."""

import errno
import logging
import math
from typing import Any
from xml.etree import ElementTree

import msgspec
import trio
from starlette.requests import Request
from starlette.routing import Route

from ..admin.library_errors import library_errors
from ..fstest.semantics.as_json import run_of
from ..fstest.semantics.catalogue import CATALOGUE
from ..fstest.semantics.guarantees import MEANING
from ..fstest.semantics.model import Litmus
from ..fstest.semantics.svg import drawn
from ..fstest.semantics.timeline import lay_out
from .context import Context
from .feeds import Feed
from .litmus import run_litmus
from .web import body, get, message_of, post

log = logging.getLogger(__name__)

RUN, CANCEL = "/api/semantics/run", "/api/semantics/cancel"
TESTS = {name: test for name, test in CATALOGUE.items() if not test.kills}
"""The temporary cluster has only one metaserver."""


class _Choice(msgspec.Struct, forbid_unknown_fields=True):
    test: str
    modes: tuple[str, str]


def routes(context: Context) -> list[Route]:
    """The routes of the page. Also registers its feed."""
    runs = Runs(context)
    context.feeds.add("litmus", runs.produce)
    return [get("/api/semantics", _catalogue), post(RUN, runs.start), post(CANCEL, runs.cancel)]


async def _catalogue(request: Request) -> dict[str, Any]:
    tests = {
        name: {"question": test.question, "setup": test.setup_description, "source": test.source}
        for name, test in TESTS.items()
    }
    return {"tests": tests, "modes": MEANING}


class Runs:
    """The current or last run. Its ``state`` is idle, running, cancelling, failed or done."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._run: dict[str, Any] = {"state": "idle"}
        self._scope: trio.CancelScope | None = None

    async def produce(self, feed: Feed) -> None:
        """Publish the run at each change."""
        while True:
            feed.publish(self._run)
            await feed.pause(math.inf)

    async def start(self, request: Request) -> None:
        """Start a run, which continues without the request."""
        choice = await body(request, _Choice)
        if (test := TESTS.get(choice.test)) is None:
            raise ValueError(f"there is no test {choice.test!r}; choose from {', '.join(TESTS)}")
        if len(MEANING.keys() & choice.modes) != 2:
            raise ValueError(f"choose two different modes from {', '.join(MEANING)}")
        if not test.guarantees.keys() & choice.modes:
            raise ValueError(f"this test needs the mode {' or '.join(test.guarantees)}")
        if self._scope is not None:
            raise OSError(errno.EBUSY, "a test is running: wait for its end, or cancel it")
        self._scope = trio.CancelScope()
        self._run = {"test": test.name, "modes": choice.modes}
        self._update(state="running", message="creating a temporary cluster")
        self._context.nursery.start_soon(self._execute, test, choice.modes, self._scope)

    async def cancel(self, request: Request) -> None:
        """Cancel the run, if there is one."""
        if self._scope is not None:
            self._scope.cancel()
            self._update(state="cancelling", message="removing the temporary cluster")

    def _update(self, **fields: Any) -> None:
        self._run |= fields
        if feed := self._context.feeds.running.get("litmus"):
            feed.outdated.set()

    async def _execute(self, test: Litmus, modes: tuple[str, str], scope: trio.CancelScope) -> None:
        outcome: dict[str, Any] = {"state": "idle"}
        try:
            with scope, library_errors():
                results = await run_litmus(
                    test.name, modes, lambda line: self._update(message=line)
                )
                figures = {one["mode"]: _figure(test, one) for one in results}
                outcome = {"state": "done", "results": figures}
        except (OSError, ValueError) as error:
            outcome = {"state": "failed", "message": message_of(error)}
        except Exception as error:
            log.exception("the litmus test %s has failed", test.name)
            outcome = {"state": "failed", "message": f"internal error: {error!r}"}
        self._scope = None
        self._update(**outcome)


def _figure(test: Litmus, result: dict[str, Any]) -> dict[str, Any]:
    """A result with the description and the timeline of its most significant run."""
    run = run_of(result)
    outcome = test.description(run.outcome)
    svg = drawn(lay_out(run, test.mounts), f"{test.question} In mode {result['mode']}: {outcome}.")
    return result | {"outcome": outcome, "timeline": _tree(ElementTree.fromstring(svg))}


def _tree(element: ElementTree.Element) -> list[Any]:
    """``[tag, attributes, *children]``: the page builds elements, and never parses markup."""
    children = [part for child in element for part in (_tree(child), child.tail)]
    return [element.tag, element.attrib, *filter(None, [element.text, *children])]
