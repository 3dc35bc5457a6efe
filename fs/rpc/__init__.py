"""The RPC protocol: frames, connections, and requests in both directions."""
