"""The workload ``mixed``: the features of the file system at once, in the same directories."""
