"""Communication with the other metaservers: the transport and snapshot transfers."""
