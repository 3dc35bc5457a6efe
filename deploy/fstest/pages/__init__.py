"""What the HTML reports of the commands share."""
