"""Fetches listings, small files and write leases before a program needs them."""
