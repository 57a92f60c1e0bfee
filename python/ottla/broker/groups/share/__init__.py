"""Membership of share groups (KIP-932). Record delivery is in `ottla.broker.share`."""
