"""The pages Files and Trash: browsing, downloads and restores, without a mount.

Each request reads through a connection of its own that holds no lease, so a suspended dashboard
delays no client. The last piece of a download is sent only if the file is unchanged, so the browser
reports a failure instead of saving a mix of versions. A restore runs in the background, and
outlasts its request and its page.

Begin with `routes.py`, then read `places.py` for the connection and `browsing.py` for the listings.
"""
