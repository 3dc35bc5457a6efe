"""Replays the log entries of older cluster versions, and upgrades their state. Does no I/O.

A log must lead to the same state as under the release that wrote it, byte for byte. So until a
state is upgraded, it has tables and operations that follow the rules of its version. They extend or
replace those of `metaserver/state/`, which never imports this package. A change there that alters
the result of an entry needs its old form here: `tests/metaserver/upgrade/` replays the logs of all
releases.

The first leader of a new release logs one ``Upgrade`` entry, and then ``Migrate`` entries until all
records are converted (`metaserver/replication/upgrade.py`). It serves no client meanwhile.

Begin with `opening.py`, the interface of this package, and `rules.py`, which lists the old rules.
"""
