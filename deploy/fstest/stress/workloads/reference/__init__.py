"""The workload ``reference``: a local disk is the oracle for the calls on a mount."""
