"""The hoard: files and names that are fetched in advance for offline use."""
