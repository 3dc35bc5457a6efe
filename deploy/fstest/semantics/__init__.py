"""Litmus tests that show, on a real cluster, when one mount sees the changes of another."""
