"""Mode ``coda``: disconnected operation (Kistler and Satyanarayanan 1992)."""
