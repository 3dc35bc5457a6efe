"""The loop that drives Raft: proposals, read index, reconfiguration, checkpoints."""
