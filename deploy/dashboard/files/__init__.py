"""The pages Files and Trash: browsing, downloads and restores, without a mount."""
