"""Loads the page of a stress test in Chromium, and checks what is rendered."""

import html
import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from tidefs.tests.capabilities import require

WIDTHS = (400, 1200)
TIMEOUT_S = 120

# The report has no script, so a second page measures it in one frame for each width.
_MEASURE = """
function measure(frame) {
  const page = frame.contentDocument, root = page.documentElement;
  const all = (selector, within = page) => [...within.querySelectorAll(selector)];
  const box = one => ({...one.getBoundingClientRect().toJSON(), text: one.textContent});
  const boxes = (selector, within) => all(selector, within).map(box);
  const rows = (selector, area, marks) => all(selector).map(row => ({
    label: row.querySelector(".label").textContent,
    area: box(row.querySelector(area)),
    marks: boxes(marks, row),
  }));
  all("details").forEach(one => one.open = true);
  return {
    title: page.title,
    text: page.body.innerText,
    overflow: root.scrollWidth - root.clientWidth,
    active: all("script, img, link, iframe, object, embed, [src], [href]:not([href^='#'])").length,
    requests: frame.contentWindow.performance.getEntriesByType("resource").map(one => one.name),
    verdict: box(page.getElementById("verdict")),
    faults: rows(".lane", "svg", "rect"),
    charts: rows(".chart", "svg", ".line[d], .dots"),
    steps: rows(".steps", ".label + div", ".bar"),
    bands: boxes("use.bands"),
    ticks: all(".ticks").map(axis => boxes("span", axis).filter(one => one.width)),
    unpainted: all("path").filter(one => getComputedStyle(one).stroke == "none").length,
  };
}
onload = () => document.querySelector("output").textContent =
  JSON.stringify([...document.querySelectorAll("iframe")].map(measure));
"""


def check_in_browser(report):
    """Assert that the page in the file ``report`` renders properly on a phone and on a desktop, and
    return the measurements for each of WIDTHS. Skips the test if Chromium is not installed."""
    views = _measurements(Path(report))
    for view in views:
        _check(view)
    return views


def _measurements(report):
    chromium = shutil.which("chromium") or shutil.which("chromium-browser")
    if chromium is None:
        require(programs=["chromium"])
    frames = "".join(
        f'<iframe src="{report.absolute().as_uri()}" width="{width}" height="800"></iframe>'
        for width in WIDTHS
    )
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        probe = Path(scratch, "probe.html")
        probe.write_text(f"<!doctype html>{frames}<output></output><script>{_MEASURE}</script>")
        command = [
            chromium,
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-background-networking",
            "--host-resolver-rules=MAP * ~NOTFOUND",
            "--allow-file-access-from-files",
            f"--user-data-dir={scratch}/profile",
            "--dump-dom",
            probe.as_uri(),
        ]
        ran = subprocess.run(
            command, capture_output=True, encoding="utf-8", timeout=TIMEOUT_S, check=False
        )
    found = re.search(r"<output>(.+?)</output>", ran.stdout, re.DOTALL)
    assert found, ran.stderr
    return json.loads(html.unescape(found[1]))


def _check(view):
    assert view["title"].startswith("TideFS stress test: ")
    assert (view["active"], view["requests"]) == (0, [])
    assert view["overflow"] == 0
    assert view["unpainted"] == 0
    assert 0 < view["verdict"]["top"] < 150
    for row in view["faults"] + view["charts"] + view["steps"]:
        area = row["area"]
        assert area["width"] > 200, row
        assert area["height"] > 15, row
        for mark in row["marks"]:
            assert area["left"] - 1 <= mark["left"] <= mark["right"] <= area["right"] + 1, row
            assert area["top"] - 1 <= mark["top"] <= mark["bottom"] <= area["bottom"] + 1, row
    for row in view["faults"] + view["steps"]:
        assert row["marks"], row
        assert all(mark["width"] > 0 and mark["height"] > 5 for mark in row["marks"]), row
    if view["faults"]:
        assert len(view["bands"]) == len(view["charts"])
        assert all(band["width"] > 0 and band["height"] > 50 for band in view["bands"])
    for ticks in view["ticks"]:
        assert all(one["right"] < ticks[at + 1]["left"] for at, one in enumerate(ticks[:-1]))
