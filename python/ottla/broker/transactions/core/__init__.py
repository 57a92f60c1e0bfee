"""The sans-I/O transaction coordinator: a state machine over `__transaction_state`."""
