"""``tidefs crash-test``: checks the states that a crash of one run could leave."""
