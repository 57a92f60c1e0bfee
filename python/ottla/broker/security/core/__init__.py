"""Sans-I/O authorization rules, quota arithmetic and server-side SASL exchanges."""
