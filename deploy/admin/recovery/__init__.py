"""Disaster recovery: backs up and restores a cluster, and replaces a group without a majority.

A new group of metaservers is founded from one survivor, or from a backup of the metadata after the
loss of all. A retired key of the certificate authority stays invalid in the new group. A *file
backup* has the user's backup program save snapshots of the volumes, and saves its manifest last. It
is restored into a new cluster, where each volume is compared with the manifest, and a repeated
command resumes. One file backup or restore runs in a cluster at a time.

Begin with `recovering.py` for the metadata, and with `file_backup.py` and `file_restore.py` for the
files.
"""
