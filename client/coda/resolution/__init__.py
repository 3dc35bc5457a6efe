"""The mount's part in resolving conflicts: finds the recorded versions, and changes only those."""
