"""Maintains standby copies of volumes in a second cluster, for use after a disaster.

`tidefs mirror` is an ordinary client of both clusters, which share no state. In each *round* it
makes a standby equal to a snapshot of its source. It keeps three rules (docs/design/mirrors.md):

- A volume has one writable copy. If a disaster forces two, the first contact reports them.
- A copy never grants more access than its original, not even during a round.
- "Healthy" means that a promotion would work now, for every volume that is not excluded.

Begin with `life_cycle.py`, which has the decisions as pure tables. `volume.py` runs the round of
one volume, and `promotion.py` makes the standbys active.
"""
