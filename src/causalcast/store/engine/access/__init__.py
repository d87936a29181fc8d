"""Users and their rights, and the facts about commands that their rules name."""
