"""Checkers of histories, shared by ``tidefs stress`` and the simulator. Pure."""
