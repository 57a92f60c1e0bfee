"""The sans-I/O part of job queues."""
