"""The hoard: fetches the files and names that the user has selected, in advance of offline use.

A periodic *hoard walk* fetches what is missing or stale, in the order of the priorities. The files
that it finds within the hoard's share of the cache are never evicted, even on a full disk. A
disconnected mount shows the last *complete state* of each hoarded path: one that is cached in full,
and was current at one instant.

Begin with `hoard.py` and `walk.py`. `states.py` decides when a state is complete, and
`docs/design/hoard.md` has the design.
"""
