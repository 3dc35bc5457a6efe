"""The tasks with which a leader takes part in the move of a volume to another cluster.

A move is a two-phase commit. The home cluster coordinates it, and the source and the target vote.
Each party logs a decision before it acts on it, and a move that the home does not know counts as
aborted. Once both have voted, no party waits for the command that copies the data.

Begin with `docs/design/referrals.md`, then `coordinator.py` and `participant.py`. The decisions
themselves are in `metaserver/state/move_protocol.py`.
"""
