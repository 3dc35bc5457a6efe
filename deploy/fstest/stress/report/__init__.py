"""Presents the progress of a stress test, and its result as text, JSON and HTML.

All three formats are built from the same `StressOutcome`, and share their sentences and tables. The
JSON keys are stable, so they are spelled out and not derived from the names of fields
(docs/reference/stress-results.md). The HTML page is self-contained, and has no scripts.

Begin with `summary.py`, which has what the formats share, and then `text.py`, `as_json.py` or
`page.py`.
"""
