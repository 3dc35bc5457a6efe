"""The end of a server that the leader has dismissed."""

RETIRED_MARK = "retired"
"""An empty file in the data directory of a dismissed server, which must not be started again."""
