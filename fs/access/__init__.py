"""Who may use a cluster: what it knows of other machines, and what a machine has of clusters."""
