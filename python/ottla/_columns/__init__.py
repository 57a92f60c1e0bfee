"""Records as Apache Arrow columns, and back. Scans, SQL, the clients and the table sinks all use it."""
