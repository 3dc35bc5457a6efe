"""A backup program: copies the tree SOURCE to TARGET. cp(1) and tar(1) stop at PATH_MAX."""

import os
import shutil
import stat
import sys

from tidefs.fs.long_paths import shortened, walking

with walking():
    pending = [tuple(sys.argv[1:])]
    for source, target in pending:
        with shortened(source, target) as (old, new):
            if not stat.S_ISDIR(os.lstat(old).st_mode):
                shutil.copy2(old, new, follow_symlinks=False)
                continue
            if not os.path.isdir(new):
                os.mkdir(new)
            pending += [(f"{source}/{name}", f"{target}/{name}") for name in os.listdir(old)]
