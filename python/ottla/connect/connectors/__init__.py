"""The built-in connectors, with one module or package for each external system."""
