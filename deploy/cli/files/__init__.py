"""Lists, reads and copies the files of a cluster without a mount: `tidefs ls`, `cat` and `cp`.

The commands use the Python API (`client/api/`), and resolve each path as it does. Of all
symbolic links at the destination of a copy, only the argument is followed, so that a link from an
earlier copy cannot redirect a write.

Begin with `file_command.py`, which has the options, connections, output and errors that the three
commands share. `copying.py` copies files and trees.
"""
