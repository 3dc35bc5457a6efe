"""Reads and purges the snapshots and the trash of cluster version 2, which outlive an upgrade.

Begin with `snapshots.py` or `trash_bins.py`. `trash_bin_reads.py` answers the reads of clients.
"""
