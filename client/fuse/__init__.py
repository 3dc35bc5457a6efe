"""The FUSE drivers, which translate between the kernel (or pyfuse3) and the vfs.

The built-in driver speaks the kernel's protocol on /dev/fuse. The portable one
(`pyfuse3_driver.py`) needs libfuse, and cannot pass on everything. Much of the package deals with
the kernel's own caches of attributes, names and pages. The client's leases cover them too, so they
are invalidated before a recall is answered. A notification that may block is never sent from the
task that answers requests.

Begin with `kernel_driver.py`, which lists the modules of the built-in driver, then read `handlers/`
and `invalidation.py`. `docs/design/kernel-caches.md` has the design.
"""
