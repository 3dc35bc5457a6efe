"""The way from the SOURCE of a command to the leader of its cluster."""
