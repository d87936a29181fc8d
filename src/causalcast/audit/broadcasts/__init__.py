"""The audit of a broadcast: happens-before from the logs, and the properties judged by that order."""
