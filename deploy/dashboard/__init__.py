"""The web server of ``tidefs dashboard``, which shows and manages a cluster in a browser.

The server listens on 127.0.0.1. Every request passes through one guard, to which the page presents
a secret in a header, never in a cookie. Live values come from feeds: each has one producer for all
tabs, which runs only while a tab listens. Litmus tests run on a temporary cluster, never on the
user's. The package needs the extra ``dashboard``.

Begin with `app.py`, which composes the pages, then read `guard.py` and `feeds.py`. The scripts and
styles are in `static/`.
"""
