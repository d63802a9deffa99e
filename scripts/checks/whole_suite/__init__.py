"""The programs of ``scripts/checks/whole_programs``, their inputs, and their runs."""
