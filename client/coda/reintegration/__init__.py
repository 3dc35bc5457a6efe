"""Reintegration: changes that were made without servers are carried out on them."""
