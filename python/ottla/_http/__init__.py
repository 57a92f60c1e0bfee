"""What every HTTP port shares."""
