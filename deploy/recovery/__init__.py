"""Disaster recovery: backups of the metadata, and new groups from a survivor or a backup."""
