"""The broker's view of the cluster metadata, and its registration with the controller."""
