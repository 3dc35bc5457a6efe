"""Disconnected operation, as in Coda: this machine answers when no server can be reached."""
