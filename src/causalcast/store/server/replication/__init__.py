"""The batches that leave and reach a site, and what waits for them: replies, WAIT, settling and comparisons."""
