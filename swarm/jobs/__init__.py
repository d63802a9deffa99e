"""The job definition that the command line, job files, Python, schedules and the dashboard share."""
