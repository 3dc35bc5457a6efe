"""The write-back log: changes that are applied locally first, and sent to the servers soon
after."""
