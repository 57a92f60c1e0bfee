"""The sans-I/O decisions of a migration."""
