"""The OpenAPI document and its error codes."""
