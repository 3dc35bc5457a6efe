"""The disks of a chunkserver: one store on each, their failures, and moves between them."""
