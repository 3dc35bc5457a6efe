"""Raft consensus, sans-IO. Inputs: tick, step, propose. Output: Ready (persist, send, apply)."""
