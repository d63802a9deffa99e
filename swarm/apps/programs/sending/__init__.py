"""The sending of the code, globals and files that a job's calls need."""
