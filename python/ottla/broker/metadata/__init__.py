"""The quorum, the controller, and the way of committed metadata to this broker."""
