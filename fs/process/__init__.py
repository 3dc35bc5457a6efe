"""Process infrastructure: configuration, the identity file, signals."""
