"""Who a client is and what it may do: the shells around `ottla.security`."""
