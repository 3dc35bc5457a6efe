"""What the reports of the commands share."""
