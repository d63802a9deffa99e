"""The part of a worker that runs functions, and the sandbox for the code that requesters send."""
