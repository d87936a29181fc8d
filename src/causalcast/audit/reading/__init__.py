"""From files, in any format and storage, to usable rows as columns."""
