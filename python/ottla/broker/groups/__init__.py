"""The group coordinator: membership in all four group protocols, and committed offsets."""
