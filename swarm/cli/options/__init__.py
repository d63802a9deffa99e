"""Option groups shared by several commands."""
