"""Carries Raft messages between the metaservers, and Raft snapshots to lagging members.

A message that cannot be sent immediately is dropped, and Raft retransmits what is still needed. A
snapshot is a checkpoint file that is sent in pieces. Its transfer resumes after a broken connection
or a crash, and uses only the stored pieces whose checksums match.

Begin with `transport.py`, then `snapshot_sender.py` and `snapshot_receiver.py`.
"""
