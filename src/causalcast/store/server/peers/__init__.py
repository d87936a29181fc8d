"""What a site knows of the other sites: who they are, what is kept for them, and whether it has caught up."""
