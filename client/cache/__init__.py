"""The caches of a mount: dentries, attributes, listings and file data. No call blocks."""
