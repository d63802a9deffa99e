"""The crawler's endpoints."""
