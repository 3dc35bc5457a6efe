"""Counts the requests that a mount has sent to its servers."""

import json
import os


def round_trips(point):
    """Return the number of requests sent to the servers so far, by request name."""
    return json.loads(os.getxattr(point, "user.tidefs.stats"))["round_trips"]
