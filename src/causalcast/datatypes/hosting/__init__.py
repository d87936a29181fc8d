"""A document on a group: sending and applying batches, holding names, migrations, and waiting for other members."""
