"""Sans-I/O share group logic of a partition leader (KIP-932): record acquisition and delivery state."""
