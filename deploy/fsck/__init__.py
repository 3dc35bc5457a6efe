"""What `tidefs fsck` does: it has the servers look at everything, and waits for repairs."""
