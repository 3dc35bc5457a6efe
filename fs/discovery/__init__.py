"""Server discovery: the metaservers, their leader, and chunkservers."""
