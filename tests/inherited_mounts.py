"""Remove the mounts of other tests from a new mount namespace.

A new mount namespace has a copy of each mount. A private copy outlives the unmount of the original
(mount_namespaces(7)), so the client of a test that runs in parallel would not exit.
"""

_SCRIPT = """
keep=$1; shift
grep -w fuse.tidefs /proc/self/mounts | cut -d' ' -f2 | while read -r point; do
    case $point in "$keep"/*) continue ;; esac
    # Below a shared mount, an unmount propagates in both directions.
    case $(findmnt -no PROPAGATION -T "${point%/*}") in *shared*) continue ;; esac
    umount -lci "$point" 2>/dev/null
done
exec "$@"
"""


def without_foreign_mounts(*command, keep="/nonexistent"):
    """The words that unshare(1) runs: unmount each TideFS mount that is not below ``keep``, and
    then execute ``command``."""
    return ["sh", "-c", _SCRIPT, "sh", str(keep), *map(str, command)]
