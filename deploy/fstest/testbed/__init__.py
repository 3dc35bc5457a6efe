"""The mounts, servers and programs of a test, the means to disturb them, and their clean-up."""
