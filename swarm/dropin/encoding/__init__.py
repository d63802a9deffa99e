"""The forms in which values travel between the caller and its children. Each module has both directions."""

__all__: list[str] = []
