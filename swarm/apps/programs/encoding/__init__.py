"""The forms in which values travel between the caller and its children. Each module has both directions."""
