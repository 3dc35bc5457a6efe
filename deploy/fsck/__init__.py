"""The checks of `tidefs fsck`: they make the servers verify all state, and wait for repairs."""
