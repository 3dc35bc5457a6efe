"""Creating, listing and comparing snapshots."""
