"""What mode ``coda`` adds to the whole-file cache."""
