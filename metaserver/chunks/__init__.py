"""Chunk management: locations, write grants, placement, re-replication, garbage collection."""
