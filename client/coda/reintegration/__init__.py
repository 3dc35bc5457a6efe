"""Reintegration: applies the offline log on the servers when they are reachable again.

It uses a session of its own, and the mount continues to work from its cache meanwhile. Each change
is applied once, wherever reintegration is interrupted: a batch is journalled before it is sent, and
a change leaves the log only when its outcome is known. A change that must wait, as for space or a
slow upload, is *blocked* with those that depend on it, while the others are sent.
`client/coda/planner/` decides what each change becomes.

Begin with `reintegration.py`. `sender.py` plans, uploads and applies one transaction, and
`channel.py` makes that happen exactly once.
"""
