"""The command `node`, and the commands that ask a running node."""
