"""What this process can do on this machine, such as mounting FUSE or acting as another user.

Commands and tests ask here before they begin, so that they can name an obstacle and its remedy.

Begin with `probes.py`.
"""
