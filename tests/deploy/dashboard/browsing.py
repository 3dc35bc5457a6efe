"""Debian's Chromium under Playwright, which only the extra ``test-full`` installs."""

import shutil
from contextlib import contextmanager

from tidefs.tests.capabilities import require

PHONE = {"viewport": {"width": 390, "height": 844}, "has_touch": True, "is_mobile": True}
DESKTOP = {"viewport": {"width": 1360, "height": 900}}
PATIENCE_MS = 90_000


@contextmanager
def chromium():
    """A browser. Playwright runs an asyncio loop in this thread until the block ends."""
    require(programs=["chromium"], modules=["playwright"])
    from playwright.sync_api import sync_playwright  # noqa: PLC0415 - not in the quick tier

    program = shutil.which("chromium")
    with sync_playwright() as playwright:
        # No name but localhost resolves, so the browser's own services reach nothing.
        offline = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
        yield playwright.chromium.launch(executable_path=program, args=[offline])


def expect(subject):
    """Playwright's ``expect``, with patience for a busy machine."""
    from playwright import sync_api  # noqa: PLC0415 - not in the quick tier

    sync_api.expect.set_options(timeout=PATIENCE_MS)
    return sync_api.expect(subject)


@contextmanager
def tab(browser, url, **options):
    """A page in a new profile. An uncaught error, an alert() or a violation of the
    Content-Security-Policy fails the test."""
    faults = []

    def on_console(message):
        if message.type == "error" and "Failed to load resource" not in message.text:
            faults.append(message.text)

    with browser.new_context(**(DESKTOP | options)) as context:
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(error.stack or error.message))
        page.on("dialog", lambda dialog: (faults.append(dialog.message), dialog.dismiss()))
        page.on("console", on_console)
        page.goto(url)
        try:
            yield page
        finally:
            assert faults == []


def fits_its_window(page):
    """Whether the page needs no horizontal scrolling."""
    return page.evaluate("document.documentElement.scrollWidth") <= page.viewport_size["width"]
