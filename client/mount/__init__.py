"""The process of a mount: start-up, mount point, control socket and shutdown."""
