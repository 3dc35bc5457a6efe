"""``tidefs stress --crash-states``: checks the states that a crash of one run could leave."""
