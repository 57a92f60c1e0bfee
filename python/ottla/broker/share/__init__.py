"""Record delivery for share groups (KIP-932): share partitions, sessions and the share coordinator."""
