"""From the violations that the checks of a broadcast find to findings, pictures, notes and output files."""
