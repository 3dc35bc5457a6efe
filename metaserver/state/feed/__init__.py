"""The change feed: records the events of watched volumes, and reads them for a watcher."""
