"""Divides one namespace among several clusters: `tidefs volume link` and `migrate`.

A *referral* at a path of the home cluster leads to a volume of a member cluster. A migration
mirrors a volume into its new cluster, compares the two copies including all data, and switches with
a two-phase commit. Only the home cluster knows the outcome of that commit. A migration can be
repeated after a failure at any step. The design is in docs/design/referrals.md.

Begin with `linking.py`, which creates a referral, and `migration.py`, which moves a volume.
`switch.py` is the command's part in the commit.
"""
