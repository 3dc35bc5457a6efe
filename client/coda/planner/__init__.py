"""Decides what the offline log changes on the servers, and what conflicts. Pure."""
