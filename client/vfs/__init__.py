"""The POSIX semantics of a mount, in components that ``Vfs`` assembles."""
