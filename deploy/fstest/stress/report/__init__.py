"""The result of a stress test as text, JSON and HTML."""
