"""The admin client, one module per resource type."""
