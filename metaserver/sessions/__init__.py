"""The leader's session state: session leases, open files, leases and recalls."""
