"""The ``example`` option, which turns a job with example values into one with selectors."""
