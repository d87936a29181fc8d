"""What all commands share: consoles, errors, settings and the pages of help."""
