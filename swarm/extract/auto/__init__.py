"""The rows of known page types, found without selectors."""
