"""Delta transfers: send and fetch only the parts of a file that the other side lacks."""
