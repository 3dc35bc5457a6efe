"""The client's part of the change feed: the reader, and the reports of closed files."""
