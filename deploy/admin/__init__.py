"""The queries and changes that administrative commands apply to a running cluster."""
