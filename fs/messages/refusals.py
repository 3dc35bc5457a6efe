"""The messages for a client whose access does not allow a request. Does no I/O."""

NEEDS_FULL_ACCESS = (
    "this command needs unlimited access, but the access of this machine is limited: use a machine"
    " that was enrolled without --volume, --path, --user and --read-only"
)
NEEDS_OWNER = (
    "this command needs the access of an owner of the cluster: use a machine that has a metaserver"
)
