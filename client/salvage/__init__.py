"""Saves the changes that a client has acknowledged and cannot apply, for `tidefs salvage`.

Begin with `changes.py`, which describes such a change. `store.py` writes it to the quarantine of a
cache directory, in the format of `file_format.py`, and `record.py` reads it back for users.
"""
