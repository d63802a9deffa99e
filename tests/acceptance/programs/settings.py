"""A module of ``state.py``."""

print("settings imported")
MISSING = object()
FACTOR = 1


class Limits:
    offset = 0

    def apply(self, number, default=MISSING):
        return number * FACTOR + self.offset, default is MISSING
