"""Message delivery in TCB: batched fast paths, paging of old messages, repair of gaps, and events for the host."""
