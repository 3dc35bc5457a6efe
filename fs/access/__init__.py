"""Authentication, authorisation, and stored credentials."""
