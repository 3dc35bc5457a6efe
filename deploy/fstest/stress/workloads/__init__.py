"""The workloads of a stress test. Each one makes calls on mounts and checks their results."""
