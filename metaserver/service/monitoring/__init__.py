"""What a metaserver reports to monitoring: metrics, and the activity of clients."""
