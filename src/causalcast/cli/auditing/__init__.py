"""The commands `audit`, `watch`, `history` and `import`."""
