"""The change feed, from which a watcher learns what has changed in a volume.

The events of a watched volume are recorded while a change is applied. Those about names come from
the table of directory entries, so no operation can omit them. A watcher sees an event only if it
had permission at the time of the event, and still has it or the directory was removed.

Begin with `recording.py`, then `pages.py` for the reads and `view.py` for the permissions.
"""
