"""Routes and answers the requests of clients and administrators."""
