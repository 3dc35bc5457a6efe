"""The client's part of the change feed, with which programs follow the changes in a directory.

The package reads the feed from the leader, and reports closed files to it. A reader requests a page
only when its caller has consumed the previous one, so a caller that stops reading holds nothing on
the servers. A closed file is reported only when the servers have all its data. The report keeps its
place among the mount's changes, and no caller waits for it.

Begin with `reader.py` and `closes.py`. `relay.py` serves users who can reach only the mount.
"""
