"""The tools that test a file system: semantics, stress and bench."""
