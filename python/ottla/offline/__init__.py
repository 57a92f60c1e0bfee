"""Tools that read, verify and recover a data directory without a running broker."""
