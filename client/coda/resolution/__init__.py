"""The part of a mount in resolving conflicts: finds the versions, and changes only those."""
