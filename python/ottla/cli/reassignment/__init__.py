"""The commands that move replicas: reading the cluster, showing a plan, and executing it."""
