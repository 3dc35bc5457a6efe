"""Chunks on disk: chunk files, the journal, recovery, and the scrub."""
