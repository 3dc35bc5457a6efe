"""Stores the chunks of one disk, so that they survive crashes and damage does not go unnoticed.

Each chunk is a file with a checksum for each block, and damaged data is never returned. A write to
a synced block goes to a journal first. A kill of the process loses no written data, and a machine
crash loses no synced data. Recovery takes the same steps after any stop, and the scrub looks for
damage before a client finds it.

Begin with `store.py`, the interface and its guarantees. `chunk.py` has the states of a block, and
`durability.py` the syncs and checkpoints.
"""
