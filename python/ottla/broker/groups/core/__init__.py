"""The group coordinator's state machine, and what all group types share."""
