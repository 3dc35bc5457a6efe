"""File locks in the replicated state: the lock table, ranges, and the wait queue."""
