"""The generator and the runner of ``scripts/checks/generated_programs``."""
