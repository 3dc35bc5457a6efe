"""Connects the Python API (`client/api/`) to the cluster that a SOURCE names.

A program names a cluster by a SOURCE or a ``tidefs://`` URL, but the file operations need a
connected client. This package checks the arguments, finds the identity, and chooses the root of the
connection. It is a layer above `deploy/admin/`, which the file operations must not import.

Begin with `connecting.py`, which has ``tidefs.connect`` and ``tidefs.connect_async``. `urls.py`
splits a URL into a SOURCE and a path.
"""
