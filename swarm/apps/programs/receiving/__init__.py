"""The results, files and output that workers return, and the checks that decide whether an attempt counts."""
