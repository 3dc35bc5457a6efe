"""The on-disk storage of a metaserver: log, hard state, checkpoints, recovery."""
