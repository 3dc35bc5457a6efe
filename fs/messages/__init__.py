"""The wire messages, one module per topic. A message is a fixed-length array."""
