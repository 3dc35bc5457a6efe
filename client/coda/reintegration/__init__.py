"""Reintegration: applies the offline log on the servers."""
