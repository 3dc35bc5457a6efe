"""The Semantics page: runs the lesson or one litmus test, and publishes the results to all tabs."""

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
from ..fstest.semantics.catalogue import BUILT_IN
from ..fstest.semantics.comparison import DIFFERS, RULES, SETTING, TITLE
from ..fstest.semantics.formatting import expected
from ..fstest.semantics.guarantees import MEANING, STRICT
from ..fstest.semantics.lesson import COST, SEMANTICS, TOPICS, LessonTopic
from ..fstest.semantics.model import LitmusResult
from ..fstest.semantics.svg import LEGEND, drawn
from ..fstest.semantics.timeline import lay_out
from .context import Context
from .feeds import Feed
from .litmus import run_litmus
from .web import body, get, message_of, post

log = logging.getLogger(__name__)

COMPARE = "/api/semantics/compare"
RUN = "/api/semantics/run"
CANCEL = "/api/semantics/cancel"
TESTS = {name: test for name, test in BUILT_IN.items() if not test.kills}
"""The temporary cluster has only one metaserver."""


class _Choice(msgspec.Struct, forbid_unknown_fields=True):
    test: str
    modes: tuple[str, str]


def routes(context: Context) -> list[Route]:
    """The routes of the page. Also registers its feed."""
    runs = Runs(context)
    context.feeds.add("litmus", runs.produce)
    return [
        get("/api/semantics", _catalogue),
        post(COMPARE, runs.compare),
        post(RUN, runs.start),
        post(CANCEL, runs.cancel),
    ]


async def _catalogue(request: Request) -> dict[str, Any]:
    tests = {
        name: {"question": test.question, "setup": test.setup_description, "source": test.source}
        for name, test in TESTS.items()
    }
    lesson = {
        "title": TITLE,
        "semantics": SEMANTICS,
        "setting": SETTING,
        "rules": RULES,
        "differs": DIFFERS,
        "topics": [*map(_topic, (*TOPICS, COST))],
    }
    return {"tests": tests, "modes": MEANING, "lesson": lesson, "legend": LEGEND}


def _topic(topic: LessonTopic) -> dict[str, Any]:
    """A row of the comparison, with the allowed outcomes, which it shows until it is measured."""
    results = {mode: LitmusResult(TESTS[topic.test], mode, mode, []) for mode in SEMANTICS}
    sequential = results[STRICT].guarantee.allowed
    allowed = {
        mode: {"text": expected(result), "differs": not result.guarantee.allowed <= sequential}
        for mode, result in results.items()
    }
    return topic._asdict() | {"is_cost": topic is COST, "allowed": allowed}


class Runs:
    """The current or last run. Its ``state`` is idle, running, cancelling, failed or done.
    ``lesson`` has the last comparison, by test and mode; a comparison has no ``test``.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._run: dict[str, Any] = {"state": "idle"}
        self._scope: trio.CancelScope | None = None

    async def produce(self, feed: Feed) -> None:
        """Publish the run at each change."""
        while True:
            feed.publish(self._run)
            await feed.pause(math.inf)

    async def compare(self, request: Request) -> None:
        """Start the lesson, which continues without the request."""
        self._begin(None, [*SEMANTICS])

    async def start(self, request: Request) -> None:
        """Start a run, which continues without the request."""
        choice = await body(request, _Choice)
        if (test := TESTS.get(choice.test)) is None:
            raise ValueError(f"there is no test {choice.test!r}; choose from {', '.join(TESTS)}")
        if len(MEANING.keys() & choice.modes) != 2:
            raise ValueError(f"choose two different modes from {', '.join(MEANING)}")
        if not test.guarantees.keys() & choice.modes:
            raise ValueError(f"this test needs the mode {' or '.join(test.guarantees)}")
        self._begin(test.name, [*choice.modes])

    def _begin(self, test: str | None, modes: list[str]) -> None:
        if self._scope is not None:
            raise OSError(errno.EBUSY, "a test is running: wait for its end, or cancel it")
        self._scope = trio.CancelScope()
        self._run = {"test": test, "modes": modes, "lesson": self._run.get("lesson")}
        self._update(state="running", message="creating a temporary cluster")
        self._context.nursery.start_soon(self._execute, test, modes, self._scope)

    async def cancel(self, request: Request) -> None:
        """Cancel the run, if there is one."""
        if self._scope is not None:
            self._scope.cancel()
            self._update(state="cancelling", message="removing the temporary cluster")

    def _update(self, **fields: Any) -> None:
        self._run |= fields
        if feed := self._context.feeds.running.get("litmus"):
            feed.outdated.set()

    async def _execute(self, test: str | None, modes: list[str], scope: trio.CancelScope) -> None:
        outcome: dict[str, Any] = {"state": "idle"}
        try:
            with scope, library_errors():
                options = ["--only", test, "--modes", ",".join(modes)] if test else []
                figures: dict[str, dict[str, Any]] = {}
                for result in await run_litmus(options, lambda line: self._update(message=line)):
                    figures.setdefault(result["test"], {})[result["mode"]] = _figure(result)
                found = {"results": figures[test]} if test else {"lesson": figures}
                outcome = {"state": "done", **found}
        except (OSError, ValueError) as error:
            outcome = {"state": "failed", "message": message_of(error)}
        except Exception as error:
            log.exception("the run of %s has failed", test or "the lesson")
            outcome = {"state": "failed", "message": f"internal error: {error!r}"}
        self._scope = None
        self._update(**outcome)


def _figure(result: dict[str, Any]) -> dict[str, Any]:
    """A result with the description and the timeline of its most significant run."""
    test = TESTS[result["test"]]
    mode = result["mode"]
    run = run_of(result)
    outcome = test.description(run.outcome)
    svg = drawn(lay_out(run, test.mounts, mode), f"{test.question} In mode {mode}: {outcome}.")
    return result | {"outcome": outcome, "timeline": _tree(ElementTree.fromstring(svg))}


def _tree(element: ElementTree.Element) -> list[Any]:
    """``[tag, attributes, *children]``: the page builds elements, and never parses markup."""
    children = [part for child in element for part in (_tree(child), child.tail)]
    return [element.tag, element.attrib, *filter(None, [element.text, *children])]
