"""The code that only older cluster versions, and the data that they have left, need.

The table in `../versions.py` states when each rule comes into force.

| module | subject |
|---|---|
| `refusals.py` | requests that a version does not have yet |
| `older_members.py` | changes that the leader refuses or rewrites before it logs them |
| `stored_forms.py` | totals and cached replies, as older releases store them |
| `migration.py` | adds back references and usage to the inodes of versions 0 to 2 |
| `snapshots.py` | snapshots from before the end of the migration |
| `trash_bins.py`, `trash_bin_reads.py` | the trash from before the end of the migration |

Members of earlier releases apply the same log, so the effects of this code must never change.
"""
