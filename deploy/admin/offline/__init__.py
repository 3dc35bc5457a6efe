"""The offline work of `coda` mounts: reintegration, conflicts and salvage."""
