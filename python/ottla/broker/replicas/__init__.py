"""This broker's replicas: their directories, their upkeep, and changes of their in-sync sets."""
