"""Deployment: the ``tidefs`` command, local clusters, and administration."""
