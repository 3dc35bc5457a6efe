"""The library ``tidefs.admin``: administration of a cluster from Python.

A program calls the operations of `deploy/admin/` and gets values and exceptions, instead of parsing
the output of commands. Arguments are checked before anything is sent. Reads need no session, so
polling adds nothing to the operation log, and an idle or paused program delays nobody. Each change
opens a session of its own.

Begin with `asynchronous.py`, which has the operations, and `deploy/admin/connection.py`, which
takes them to the leader. `blocking.py` derives the blocking form.
"""
