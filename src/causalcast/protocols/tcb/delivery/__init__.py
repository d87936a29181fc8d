"""The parts that move dots on: spans in one step, pages, the repair of gaps, and events for the host."""
