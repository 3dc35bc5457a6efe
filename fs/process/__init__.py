"""What a program needs to run as a server process: configuration, the identity file, signals.

A configuration file becomes a typed record, and each error names the file and the key. The identity
file records the server and the format of a data directory. It is written last when the directory is
formatted, so a directory without it contains nothing of value.

Begin with `process.py`, which sets up a server process, then `config.py` and `identity.py`.
"""
