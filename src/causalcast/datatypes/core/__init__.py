"""What all data types share: their contract, batches and their order, values, handles and errors."""
