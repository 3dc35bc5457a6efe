"""Runs the lesson, and saves the README's picture: the comparison and one experiment of its report.

.venv/bin/python tests/docs/semantics_picture.py
"""

import subprocess
import tempfile
from pathlib import Path

from tidefs.deploy.local_cluster.processes import command_line
from tidefs.tests.deploy.dashboard.browsing import chromium, tab
from tidefs.tests.tidy.packages import ROOT

EXCERPT = """
header p, section:not(#already-open), section > :is(p, span), figcaption p + p { display: none }
svg .faint { display: none } /* the times depend on the machine */
body { padding-block: 1.2rem }
section { margin-top: 0; border: 0 }
"""


def main():
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory, "report.html")
        subprocess.run(command_line("semantics", "--report", str(report)), check=True)
        window = {"width": 1280, "height": 800}
        with chromium() as browser, tab(browser, report.as_uri(), viewport=window) as page:
            page.add_style_tag(content=EXCERPT)
            page.screenshot(path=ROOT / "docs/semantics-report.png", full_page=True)


if __name__ == "__main__":
    main()
