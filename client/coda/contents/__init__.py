"""The extensions of the file cache for mode ``coda``."""
